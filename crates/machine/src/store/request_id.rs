//! The request ids in the history of an instance.

use quorate_replica::request::RequestId;

/// Formats a request id for the history. A session request becomes `<32 hex digits>:<sequence>`; an idempotency key is used as it is.
pub(crate) fn format_request_id(request: &RequestId) -> String {
    match request {
        RequestId::Session { session, sequence, .. } => {
            // This runs for each applied command. Writing the digits by hand is much faster than a format string.
            let mut text = [b':'; SESSION_DIGITS + 1 + MAX_SEQUENCE_DIGITS];
            let pairs = text[..SESSION_DIGITS].as_chunks_mut::<2>().0.iter_mut();
            for (pair, byte) in pairs.zip(session.to_be_bytes()) {
                *pair = [HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 15)]];
            }
            let len = SESSION_DIGITS + 1 + sequence.checked_ilog10().map_or(1, |log| log as usize + 1);
            let mut rest = *sequence;
            for digit in text[SESSION_DIGITS + 1..len].iter_mut().rev() {
                *digit = HEX[(rest % 10) as usize];
                rest /= 10;
            }
            std::str::from_utf8(&text[..len]).expect("digits are text").to_owned()
        }
        RequestId::Key(key) => String::from_utf8_lossy(key).into_owned(),
    }
}

const HEX: &[u8; 16] = b"0123456789abcdef";
/// The length of a session id in hex digits.
const SESSION_DIGITS: usize = 32;
/// The maximum number of decimal digits in a sequence number (`u64`).
const MAX_SEQUENCE_DIGITS: usize = 20;

#[cfg(test)]
mod tests {
    use quorate_replica::request::RequestId;

    use super::format_request_id;

    #[test]
    fn the_digits_are_those_of_a_format_string() {
        for (session, sequence) in [(0, 0), (0xab, 2), (u128::MAX, u64::MAX), (1 << 127, 10_000)] {
            let request = RequestId::Session { session, sequence, acknowledged: 0 };
            assert_eq!(format_request_id(&request), format!("{session:032x}:{sequence}"));
        }
        assert_eq!(format_request_id(&RequestId::Key("k1".into())), "k1");
    }
}
