//! The request ids in the history of an instance.

use std::fmt::Write as _;

use quorate_replica::request::RequestId;

/// Formats a request id for the history. A session request becomes `<32 hex digits>:<sequence>`; an
/// idempotency key is used as it is.
pub(crate) fn format_request_id(request: &RequestId) -> String {
    match request {
        RequestId::Session { session, sequence, .. } => {
            // This runs for every command, and `{:032x}` on a `u128` is slow.
            let mut digits = [0; 32];
            hex::encode_to_slice(session.to_be_bytes(), &mut digits)
                .expect("16 bytes are 32 digits");
            let mut text = String::with_capacity(digits.len() + 1 + MAX_SEQUENCE_DIGITS);
            text.push_str(std::str::from_utf8(&digits).expect("hex digits are ASCII"));
            write!(text, ":{sequence}").expect("writing to a string cannot fail");
            text
        }
        RequestId::Key(key) => String::from_utf8_lossy(key).into_owned(),
    }
}

/// The maximum number of decimal digits in a sequence number (`u64`).
const MAX_SEQUENCE_DIGITS: usize = 20;

#[cfg(test)]
mod tests {
    use quorate_replica::request::RequestId;

    use super::format_request_id;

    #[test]
    fn formats_sessions_as_hex_and_keys_verbatim() {
        for (session, sequence) in [(0, 0), (0xab, 2), (u128::MAX, u64::MAX), (1 << 127, 10_000)] {
            let request = RequestId::Session { session, sequence, acknowledged: 0 };
            assert_eq!(format_request_id(&request), format!("{session:032x}:{sequence}"));
        }
        assert_eq!(format_request_id(&RequestId::Key("k1".into())), "k1");
    }
}
