//! A lock on the types that the last release has stored. Postcard writes neither names nor tags, so
//! almost any change to such a type would silently read old bytes as something else.
//!
//! The lock is made from the source, because most of these types are private, and many validate what
//! they decode. Encodings that are written by hand are left to the recorded data of each release.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use quote::ToTokens;
use syn::{Attribute, Fields, Item};

const LOCK: &str = "crates/platform/machine/stored-types.lock";

/// Each type in these directories that derives `Serialize` or `Deserialize` is locked.
const OWNERS: [&str; 2] = ["crates/platform/machine/src", "crates/platform/server/src/backup"];
/// So is each type in these that a locked type names.
const SUPPLIERS: [&str; 3] =
    ["crates/platform/api/src", "crates/platform/definition/src", "crates/engine/replica/src"];

/// The locked types that have changed since the last release, each with the decoder or the migration
/// that reads its old form. `docs/internals/changing-formats.md` has the choices.
const CONVERTED: [(&str, &str); 0] = [];

/// Returns one message for each locked type that has changed in another way than by new last variants.
pub(crate) fn check(root: &Path) -> Result<Vec<String>> {
    let current = describe(root)?;
    let is_kept = |locked: &str| {
        let is_extended = |now: &String| locked.starts_with("enum ") && now.starts_with(locked);
        current.contains(locked)
            || current.iter().any(is_extended)
            || CONVERTED.iter().any(|(name, _)| *name == name_of(locked))
    };
    let lock = fs::read_to_string(root.join(LOCK))?;
    let changed = lock.lines().filter(|locked| !is_kept(locked));
    let message = |locked| {
        format!(
            "{LOCK}: the last release has stored `{locked}`, which has changed; see docs/internals/changing-formats.md"
        )
    };
    Ok(changed.map(message).collect())
}

/// Locks the types of the source tree `release`.
pub(crate) fn lock(root: &Path, release: &Path) -> Result<()> {
    let lines: String = describe(release)?.into_iter().map(|line| line + "\n").collect();
    Ok(fs::write(root.join(LOCK), lines)?)
}

/// One line for each stored type, such as `enum Target None{}; Child{id:String,};`.
fn describe(root: &Path) -> Result<BTreeSet<String>> {
    let mut stored = serde_types(root, &OWNERS)?;
    let mut others = serde_types(root, &SUPPLIERS)?;
    loop {
        let is_separator = |c: char| !c.is_alphanumeric();
        let named: BTreeSet<_> = stored.iter().flat_map(|it| it.split(is_separator)).collect();
        let reached: BTreeSet<_>;
        (reached, others) = others.into_iter().partition(|it| named.contains(name_of(it)));
        if reached.is_empty() {
            return Ok(stored);
        }
        stored.extend(reached);
    }
}

fn name_of(description: &str) -> &str {
    description.split(' ').nth(1).unwrap_or_default()
}

fn serde_types(root: &Path, directories: &[&str]) -> Result<BTreeSet<String>> {
    let mut types = BTreeSet::new();
    for entry in directories.iter().flat_map(|it| ignore::Walk::new(root.join(it))) {
        let path = entry?.into_path();
        if path.extension().is_some_and(|extension| extension == "rs") {
            let file = syn::parse_file(&fs::read_to_string(&path)?);
            let file = file.with_context(|| format!("cannot parse {}", path.display()))?;
            types.extend(file.items.iter().filter_map(describe_item));
        }
    }
    Ok(types)
}

fn describe_item(item: &Item) -> Option<String> {
    let (keyword, name, attributes, body) = if let Item::Struct(it) = item {
        ("struct", &it.ident, &it.attrs, describe_fields(&it.fields))
    } else if let Item::Enum(it) = item {
        let variants = it.variants.iter().map(|it| {
            format!(" {}{}{};", texts_of(&it.attrs, "serde"), it.ident, describe_fields(&it.fields))
        });
        ("enum", &it.ident, &it.attrs, variants.collect())
    } else {
        return None;
    };
    let derives = texts_of(attributes, "derive");
    (derives.contains("Serialize") || derives.contains("Deserialize"))
        .then(|| format!("{keyword} {name} {}{}", texts_of(attributes, "serde"), body.trim_start()))
}

fn describe_fields(fields: &Fields) -> String {
    let stored = fields.iter().filter_map(|field| {
        let options = texts_of(&field.attrs, "serde");
        let name = field.ident.as_ref().map(|name| format!("{name}:")).unwrap_or_default();
        (options != "#[serde(skip)]").then(|| format!("{options}{name}{},", text_of(&field.ty)))
    });
    format!("{{{}}}", stored.collect::<String>())
}

fn texts_of(attributes: &[Attribute], name: &str) -> String {
    attributes.iter().filter(|it| it.path().is_ident(name)).map(text_of).collect()
}

fn text_of(syntax: &impl ToTokens) -> String {
    syntax.to_token_stream().to_string().split_whitespace().collect()
}
