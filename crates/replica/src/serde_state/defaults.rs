//! Marks the fields that still have their `#[serde(default)]`. A release that does not know such a
//! field can ignore it without losing anything, but cannot tell a default such as 100 from data.
//!
//! Serde does not reveal defaults. So a field that has one value throughout the state is left out of a
//! small sample, and is marked if reading the sample brings that value back. The value is written all
//! the same, because a later release may have another default.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::catch_unwind;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::decode::{self, Decoder, Token};
use super::{BREAK, DEFAULT_MARK, MAGIC, MAP, Result, encode};

/// The names of the enclosing field and of the field itself. Unlike whole paths, these pairs are few
/// even in a recursive type.
type Field<'a> = (&'a str, &'a str);

/// The encoded value of each field, or `None` if it has several.
type Values<'a> = BTreeMap<Field<'a>, Option<&'a [u8]>>;

pub(super) fn mark<S: Serialize + DeserializeOwned>(snapshot: Vec<u8>) -> Result<Vec<u8>> {
    let Rewriter { out: sample, values, .. } = rewrite(&snapshot, Edit::Sample)?;
    // A type may need every entry of a collection, as with `#[serde(flatten)]`.
    let sample = if read_back::<S>(&sample).is_some() { &sample } else { &snapshot };
    let mut defaults = BTreeSet::new();
    for (field, value) in values {
        if value.is_some_and(|value| !decode::is_empty(value))
            && let Some(restored) = read_back::<S>(&rewrite(sample, Edit::Omit(field))?.out)
            && rewrite(&restored, Edit::Sample)?.values.get(&field) == Some(&value)
        {
            defaults.insert(field);
        }
    }
    if defaults.is_empty() {
        return Ok(snapshot);
    }
    Ok(rewrite(&snapshot, Edit::Mark(&defaults))?.out)
}

fn read_back<S: Serialize + DeserializeOwned>(sample: &[u8]) -> Option<Vec<u8>> {
    // A sample may break an invariant that the application's own `Deserialize` asserts.
    catch_unwind(|| encode::to_vec(&decode::from_slice::<S>(sample)?)).ok()?.ok()
}

#[derive(Copy, Clone)]
enum Edit<'a> {
    /// Keeps the first entry of each collection, and those that have a field not seen before.
    Sample,
    Omit(Field<'a>),
    Mark(&'a BTreeSet<Field<'a>>),
}

struct Rewriter<'a> {
    decoder: Decoder<'a>,
    edit: Edit<'a>,
    out: Vec<u8>,
    /// Those of the whole input.
    values: Values<'a>,
}

/// `snapshot` must have been read before, which limits its depth.
fn rewrite<'a>(snapshot: &'a [u8], edit: Edit<'a>) -> Result<Rewriter<'a>> {
    let decoder = Decoder::new(snapshot)?;
    let mut rewriter = Rewriter { decoder, edit, out: MAGIC.to_vec(), values: Values::new() };
    rewriter.copy_value("")?;
    Ok(rewriter)
}

impl<'a> Rewriter<'a> {
    fn copy_token(&mut self) -> Result<Token<'a>> {
        let before = self.decoder.rest;
        let token = self.decoder.token()?;
        self.out.extend_from_slice(&before[..before.len() - self.decoder.rest.len()]);
        Ok(token)
    }

    /// Returns the value as it was in the input.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other tokens are whole values")]
    fn copy_value(&mut self, parent: &'a str) -> Result<&'a [u8]> {
        let before = self.decoder.rest;
        let start = self.out.len();
        match self.copy_token()? {
            Token::Some => self.copy_values(parent, 1)?,
            Token::Array(Some(len)) => self.copy_values(parent, len)?,
            Token::Array(None) => self.copy_collection(parent, 1)?,
            Token::Map(None) => self.copy_collection(parent, 2)?,
            Token::Map(Some(len)) => {
                let old_head = start..self.out.len();
                let kept = self.copy_fields(parent, len)?;
                if kept < len {
                    let mut head = Vec::new();
                    encode::put_head(&mut head, MAP, kept);
                    self.out.splice(old_head, head);
                }
            }
            _ => {}
        }
        Ok(&before[..before.len() - self.decoder.rest.len()])
    }

    fn copy_values(&mut self, parent: &'a str, len: u64) -> Result {
        (0..len).try_for_each(|_| self.copy_value(parent).map(drop))
    }

    fn copy_collection(&mut self, parent: &'a str, values_per_entry: u64) -> Result {
        let first = self.out.len();
        while !self.decoder.skip_prefix(&[BREAK]) {
            let start = self.out.len();
            let known_fields = self.values.len();
            self.copy_values(parent, values_per_entry)?;
            if matches!(self.edit, Edit::Sample)
                && start > first
                && self.values.len() == known_fields
            {
                self.out.truncate(start);
            }
        }
        self.out.push(BREAK);
        Ok(())
    }

    /// Returns how many fields were kept.
    fn copy_fields(&mut self, parent: &'a str, len: u64) -> Result<u64> {
        let mut kept = len;
        for _ in 0..len {
            let start = self.out.len();
            let Token::Text(name) = self.copy_token()? else { return Err(decode::malformed()) };
            let field = (parent, name);
            if matches!(self.edit, Edit::Mark(defaults) if defaults.contains(&field)) {
                self.out.extend(DEFAULT_MARK);
            }
            let value = self.copy_value(name)?;
            self.values.entry(field).or_insert(Some(value)).take_if(|first| *first != value);
            if matches!(self.edit, Edit::Omit(omitted) if omitted == field) {
                self.out.truncate(start);
                kept -= 1;
            }
        }
        Ok(kept)
    }
}
