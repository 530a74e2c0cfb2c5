//! Formats of setting values, for use in `#[serde(with = "...")]`.
//!
//! Every format accepts a string, because environment variables and flags are strings. The formats
//! are types rather than modules so that schemars can describe them.

use std::fmt;
use std::marker::PhantomData;
use std::net::Ipv6Addr;
use std::str::FromStr;
use std::time::Duration;

use bytesize::{ByteSize, GIB, KIB, MIB};
use quorate::ReadMode;
use serde::de::value::SeqAccessDeserializer;
use serde::de::{DeserializeOwned, Error, IntoDeserializer, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use super::{ConfigError, MemberSettings};

/// A positive number of bytes, with an optional unit: `65536` or `"64KiB"`.
pub(super) struct Size;

impl Size {
    pub(super) fn deserialize<'de, D: Deserializer<'de>, T: TryFrom<u64>>(
        input: D,
    ) -> Result<T, D::Error> {
        let bytes = ByteSize::deserialize(input).ok().map(|size| size.as_u64());
        // bytesize saturates on overflow.
        let bytes = bytes.filter(|bytes| (1..u64::MAX).contains(bytes));
        bytes.and_then(|bytes| T::try_from(bytes).ok()).ok_or_else(|| {
            Error::custom(
                "invalid size; expected a positive number of bytes, such as 65536, 64KiB or 2MiB",
            )
        })
    }

    /// Writes the exact size. `ByteSize` would round it to one decimal place.
    pub(super) fn serialize<S: Serializer, T: Copy + TryInto<u64>>(
        bytes: &T,
        output: S,
    ) -> Result<S::Ok, S::Error> {
        let bytes = (*bytes).try_into().unwrap_or(u64::MAX);
        let units = [(GIB, "GiB"), (MIB, "MiB"), (KIB, "KiB")];
        let (factor, unit) =
            units.into_iter().find(|(factor, _)| bytes.is_multiple_of(*factor)).unwrap_or((1, ""));
        output.collect_str(&format_args!("{}{unit}", bytes / factor))
    }
}

/// A [`Size`] that may be zero, or an empty string for none.
pub(super) struct OptionalSize;

impl OptionalSize {
    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        input: D,
    ) -> Result<Option<u64>, D::Error> {
        let text: Option<String> = Optional::deserialize(input)?;
        if text.as_ref().is_some_and(|text| text.parse() == Ok(ByteSize(0))) {
            return Ok(Some(0));
        }
        text.map(|text| Size::deserialize(text.into_deserializer())).transpose()
    }

    pub(super) fn serialize<S: Serializer>(
        bytes: &Option<u64>,
        output: S,
    ) -> Result<S::Ok, S::Error> {
        match bytes {
            Some(bytes) => Size::serialize(bytes, output),
            None => output.serialize_none(),
        }
    }
}

/// A duration with a unit: `"500ms"` or `"1m 30s"`.
pub(super) struct Time;

impl Time {
    pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Duration, D::Error> {
        humantime_serde::deserialize(input).map_err(|_| {
            Error::custom("invalid duration; expected a number and a unit, such as 500ms or 2s")
        })
    }

    pub(super) fn serialize<S: Serializer>(
        duration: &Duration,
        output: S,
    ) -> Result<S::Ok, S::Error> {
        humantime_serde::serialize(duration, output)
    }
}

/// A string where empty means unset, so that a flag or variable can clear a value from the file.
pub(super) struct Optional;

impl Optional {
    pub(super) fn deserialize<'de, D: Deserializer<'de>, T: From<String>>(
        input: D,
    ) -> Result<Option<T>, D::Error> {
        let text = Option::<String>::deserialize(input)?.unwrap_or_default().trim().to_owned();
        Ok((!text.is_empty()).then(|| text.into()))
    }

    pub(super) fn serialize<S: Serializer>(
        value: &impl Serialize,
        output: S,
    ) -> Result<S::Ok, S::Error> {
        value.serialize(output)
    }
}

/// An [`Optional`] string that is masked when it is written.
pub(super) struct Secret;

impl Secret {
    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        input: D,
    ) -> Result<Option<String>, D::Error> {
        Optional::deserialize(input)
    }

    pub(super) fn serialize<S: Serializer>(
        secret: &Option<String>,
        output: S,
    ) -> Result<S::Ok, S::Error> {
        secret.as_ref().map(|_| MASK).serialize(output)
    }
}

/// A [`ReadMode`] by name.
pub(super) struct Mode;

impl Mode {
    pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<ReadMode, D::Error> {
        match String::deserialize(input)?.as_str() {
            "read_index" => Ok(ReadMode::ReadIndex),
            "lease" => Ok(ReadMode::Lease),
            other => Err(Error::unknown_variant(other, &["read_index", "lease"])),
        }
    }

    pub(super) fn serialize<S: Serializer>(mode: &ReadMode, output: S) -> Result<S::Ok, S::Error> {
        output.serialize_str(if *mode == ReadMode::Lease { "lease" } else { "read_index" })
    }
}

/// A list whose items never contain commas, so that commas can separate them in a string.
pub(super) type List = ListFormat<true>;

/// A list of arbitrary text, such as LDAP names. A string with a comma is ambiguous, and is refused.
pub(super) type TextList = ListFormat<false>;

/// An array, or a string with a JSON array or with plain items (ADR 23).
pub(super) struct ListFormat<const SPLITS_AT_COMMAS: bool>;

impl<const SPLITS_AT_COMMAS: bool> ListFormat<SPLITS_AT_COMMAS> {
    pub(super) fn deserialize<'de, D, T>(input: D) -> Result<Vec<T>, D::Error>
    where
        D: Deserializer<'de>,
        T: DeserializeOwned + FromStr<Err: fmt::Display>,
    {
        input.deserialize_any(ListVisitor { splits_at_commas: SPLITS_AT_COMMAS, item: PhantomData })
    }

    pub(super) fn serialize<S: Serializer>(
        items: &[impl ToString],
        output: S,
    ) -> Result<S::Ok, S::Error> {
        output.collect_seq(items.iter().map(ToString::to_string))
    }
}

struct ListVisitor<T> {
    splits_at_commas: bool,
    item: PhantomData<T>,
}

impl<'de, T: DeserializeOwned + FromStr<Err: fmt::Display>> Visitor<'de> for ListVisitor<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array or a string")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Vec<T>, E> {
        if opens_array(text) {
            let items: Vec<Value> = serde_json::from_str(text).map_err(|error| {
                E::custom(format!(
                    r#"invalid JSON array ({error}); write it as ["a", "b"], and in a shell or a systemd unit, put single quotes around it"#
                ))
            })?;
            let parse = |item: &Value| match item.as_str() {
                Some(text) => text.parse().map_err(E::custom),
                None => T::deserialize(item).map_err(E::custom),
            };
            return items.iter().map(parse).collect();
        }
        let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
        if text.contains(',') && !self.splits_at_commas {
            return Err(E::custom(format!(
                "a comma is ambiguous here; write {} for one item, or {} for several",
                Value::from(vec![text]),
                items.collect::<Value>()
            )));
        }
        items.map(|item| item.parse().map_err(E::custom)).collect()
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Vec<T>, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(items))
    }
}

/// Whether `text` starts with a bracket, other than that of an address such as `[::1]:7480`.
fn opens_array(text: &str) -> bool {
    let Some(rest) = text.trim_start().strip_prefix('[') else { return false };
    rest.split_once(']').is_none_or(|(host, _)| host.parse::<Ipv6Addr>().is_err())
}

/// Gives each format the name that the settings reference shows as its type.
macro_rules! describe {
    ($($format:ty => $title:literal),*) => {$(
        #[cfg(feature = "schemas")]
        impl schemars::JsonSchema for $format {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($format).into()
            }

            fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
                schemars::json_schema!({ "title": $title })
            }
        }
    )*};
}

describe!(
    Size => "size",
    OptionalSize => "size",
    Time => "duration",
    Optional => "string",
    Secret => "string",
    List => "list",
    TextList => "text list",
    Mode => "string"
);

/// Reads an enum by name. Unlike the `config` crate's own error, serde's lists the valid names.
pub(super) fn variant<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    input: D,
) -> Result<T, D::Error> {
    T::deserialize(String::deserialize(input)?.into_deserializer())
}

const MASK: &str = "********";

pub(super) fn mask<S: Serializer>(_secret: &str, output: S) -> Result<S::Ok, S::Error> {
    output.serialize_str(MASK)
}

/// Formats a section as it is serialized, which masks its secrets.
pub(super) fn debug_masked(section: &impl Serialize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    f.write_str(&serde_json::to_string(section).map_err(|_| fmt::Error)?)
}

/// Parses `ID=PEER[/API]`, as in `1=10.0.0.1:7481/10.0.0.1:7480`.
impl FromStr for MemberSettings {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<Self, ConfigError> {
        let parse = || {
            let (id, addresses) = text.split_once('=')?;
            let (peer, api) =
                addresses.split_once('/').map_or((addresses, None), |(p, a)| (p, Some(a)));
            let member =
                Self { id: id.parse().ok()?, peer: peer.to_owned(), api: api.map(str::to_owned) };
            (!peer.is_empty() && api != Some("")).then_some(member)
        };
        parse().ok_or_else(|| {
            ConfigError::other(format!("invalid member `{text}`; expected ID=PEER[/API]"))
        })
    }
}

impl fmt::Display for MemberSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.id, self.peer)?;
        self.api.iter().try_for_each(|api| write!(f, "/{api}"))
    }
}
