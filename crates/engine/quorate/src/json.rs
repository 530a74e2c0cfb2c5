//! A JSON codec for commands and replies.

use bytes::Bytes;
use quorate_replica::state_machine::{Codec, DecodeError};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Takes the place of a value that cannot be encoded. No JSON text starts like this.
const UNREPRESENTABLE: &str = "JSON cannot represent the value";

/// A [`Codec`] that encodes any serde type as JSON.
///
/// # Examples
///
/// ```
/// use quorate::{Codec, Json};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Serialize, Deserialize, PartialEq, Debug)]
/// enum Command {
///     Add { number: u64 },
///     Reset,
/// }
///
/// // In the state machine: `type Command = Json<Command>;`
/// let mut bytes = Vec::new();
/// Json(Command::Add { number: 5 }).encode(&mut bytes);
/// assert_eq!(bytes, br#"{"Add":{"number":5}}"#);
/// assert_eq!(Json::decode(&bytes.into()), Ok(Json(Command::Add { number: 5 })));
/// ```
///
/// # Compatibility
///
/// Commands stay in the log across upgrades, and two releases read them during a rolling upgrade.
/// Give each new field a `#[serde(default)]`, and do not rename fields. A node stops at a committed
/// command that it cannot decode, so give a new variant a
/// [`required_level`](crate::StateMachine::required_level).
///
/// Nodes compare replies, and recognize retries, by their bytes. So use `BTreeMap` and `BTreeSet` in
/// commands and replies, rather than hash tables.
///
/// # Errors
///
/// Some values have no JSON representation, such as a map whose keys are tuples. Their encoding
/// fails to decode, with the reason. So such a command is refused with
/// [`InvalidCommand`](crate::ProposeError::InvalidCommand), and a proposal with such a reply fails
/// with [`InvalidReply`](crate::ProposeError::InvalidReply).
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Json<T>(pub T);

impl<T: Serialize + DeserializeOwned + Send + 'static> Codec for Json<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        if let Err(error) = serde_json::to_writer(&mut *out, &self.0) {
            out.truncate(start);
            out.extend(format!("{UNREPRESENTABLE}: {error}").bytes());
        }
    }

    fn decode(bytes: &Bytes) -> Result<Json<T>, DecodeError> {
        if bytes.starts_with(UNREPRESENTABLE.as_bytes()) {
            return Err(DecodeError::new(String::from_utf8_lossy(bytes).into_owned()));
        }
        serde_json::from_slice(bytes).map(Json).map_err(|error| DecodeError::new(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Serialize};

    use super::{Codec, Json};

    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    struct Order {
        id: u128,
        price: f64,
        items: BTreeMap<u64, Option<String>>,
    }

    #[test]
    fn a_value_without_a_representation_fails_to_decode_with_the_reason() {
        let mut bytes = Vec::new();
        Json(BTreeMap::from([((1, 2), 3)])).encode(&mut bytes);
        let error = Json::<BTreeMap<(u8, u8), u8>>::decode(&bytes.into()).unwrap_err();
        assert!(error.to_string().contains("key must be a string"), "{error}");
    }

    /// Every node must decode exactly the value that the caller encoded.
    #[test]
    fn values_round_trip_and_trailing_bytes_are_rejected() {
        let items = BTreeMap::from([(u64::MAX, None), (7, Some("żółw".to_owned()))]);
        let order = Json(Order { id: u128::MAX, price: 0.1 + 0.2, items });
        let mut bytes = Vec::new();
        order.encode(&mut bytes);
        assert_eq!(Json::decode(&bytes.clone().into()), Ok(order));
        bytes.push(b'x');
        let refused = Json::<Order>::decode(&bytes.into()).expect_err("bytes are left over");
        assert!(refused.to_string().contains("trailing characters"), "{refused}");
    }
}
