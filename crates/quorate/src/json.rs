//! A JSON codec for commands and replies.

use bytes::Bytes;
use quorate_replica::state_machine::{Codec, DecodeError};
use serde::Serialize;
use serde::de::DeserializeOwned;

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
/// Commands stay in the log across upgrades, and two releases read them during one. Give each new
/// field a `#[serde(default)]`, and do not rename fields. A node stops at a committed command that
/// it cannot decode, so only propose a new variant after the feature level has risen (see
/// "Upgrades" in `docs/guides/library.md`).
///
/// # Panics
///
/// Encoding panics if the value has no JSON representation, such as a map whose keys are neither
/// strings nor numbers.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Json<T>(pub T);

impl<T: Serialize + DeserializeOwned + Send + 'static> Codec for Json<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        serde_json::to_writer(out, &self.0)
            .expect("commands and replies must be representable in JSON");
    }

    fn decode(bytes: &Bytes) -> Result<Json<T>, DecodeError> {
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
