//! Lists the stable Rust API as statements, so that a change is breaking if one no longer holds.
//!
//! `public-api` renders the signatures from rustdoc's JSON. This module adds the items of internal
//! crates that the stable ones expose, and states what must not grow: the variants of an exhaustive
//! enum, the fields of an exhaustive struct, and the required items of a trait.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{cargo, target_directory};
use crate::run;

const STABLE: [&str; 5] = ["quorate", "quorate_api", "quorate_client", SIM, "quorate_store"];
/// Its modules are public only for `quorate-verify`.
const SIM: &str = "quorate_sim";
const INTERNAL: [&str; 5] =
    ["quorate_raft", "quorate_replica", "quorate_tls", "quorate_transport", "quorate_wal"];
/// The version of rustdoc's JSON that `public-api` reads.
const FORMAT_VERSION: u64 = 57;
/// Traits that the compiler implements, and that are unstable or of no practical concern.
const IGNORED_TRAITS: [&str; 5] =
    ["Freeze", "RefUnwindSafe", "StructuralPartialEq", "UnsafeUnpin", "UnwindSafe"];

pub(super) fn of_workspace(root: &Path) -> Result<BTreeSet<String>> {
    // Cargo does not know about the JSON files. Flags that it has not seen make it run rustdoc.
    let flags = format!("--cfg=run_{}", SystemTime::UNIX_EPOCH.elapsed()?.as_nanos());
    let mut doc = cargo(root);
    doc.args(["doc", "--quiet", "--locked", "--workspace", "--lib", "--no-deps", "--all-features"]);
    doc.env("RUSTDOC", root.join("xtask/src/compat/rustdoc-json")).env("RUSTDOCFLAGS", flags);
    run(doc.env("QUORATE_CRATES", [STABLE, INTERNAL].concat().join(" ")))?;
    list(&target_directory(root)?.join("doc"), &STABLE, &INTERNAL)
}

fn list(directory: &Path, stable: &[&str], internal: &[&str]) -> Result<BTreeSet<String>> {
    let load = |name: &&str| Ok((name.to_string(), Crate::load(directory, name)?));
    let crates = stable.iter().chain(internal).map(load).collect::<Result<_>>()?;
    let mut listing = Listing { crates: &crates, seen: BTreeSet::new(), lines: BTreeSet::new() };
    for name in stable {
        let krate = &crates[*name];
        listing.module(krate, krate.item(&krate.json["root"]), name);
    }
    Ok(listing.lines)
}

struct Crate {
    name: String,
    json: Value,
    /// The signature of each item, by its id.
    signatures: BTreeMap<u64, String>,
}

impl Crate {
    fn load(directory: &Path, name: &str) -> Result<Crate> {
        let path = directory.join(format!("{name}.json"));
        let bytes = std::fs::read(&path).with_context(|| format!("cannot read {path:?}"))?;
        let json: Value = serde_json::from_slice(&bytes)?;
        ensure!(
            json["format_version"] == FORMAT_VERSION,
            "this check reads the JSON of rustdoc 1.95; use that, or update `public-api`"
        );
        let api = public_api::Builder::from_rustdoc_json(&path).omit_blanket_impls(true).build()?;
        let signatures = api.items().map(|item| (item.id().0.into(), shorten(&item.to_string())));
        Ok(Crate { name: name.to_owned(), json, signatures: signatures.collect() })
    }

    fn item(&self, id: &Value) -> &Value {
        &self.json["index"][id.to_string()]
    }

    fn items<'a>(&'a self, ids: &'a Value) -> impl Iterator<Item = &'a Value> {
        ids.as_array().into_iter().flatten().map(|id| self.item(id))
    }
}

struct Listing<'a> {
    crates: &'a BTreeMap<String, Crate>,
    seen: BTreeSet<(&'a str, Option<u64>)>,
    lines: BTreeSet<String>,
}

impl<'a> Listing<'a> {
    /// Finds the definition of what `krate` knows by `id`, if it is in one of our crates.
    fn resolve(&self, krate: &'a Crate, id: &Value) -> Option<(&'a Crate, &'a Value)> {
        if krate.item(id)["crate_id"] == 0 {
            return Some((krate, krate.item(id)));
        }
        let wanted = &krate.json["paths"][id.to_string()];
        let owner = self.crates.get(wanted["path"][0].as_str()?)?;
        let mut paths = owner.json["paths"].as_object()?.iter();
        let (id, _) =
            paths.find(|(_, it)| it["path"] == wanted["path"] && it["kind"] == wanted["kind"])?;
        Some((owner, owner.json["index"].get(id)?))
    }

    fn module(&mut self, krate: &'a Crate, module: &'a Value, path: &str) {
        for item in krate.items(&module["inner"]["module"]["items"]) {
            let import = item["inner"].get("use");
            let name = import.unwrap_or(item)["name"].as_str().unwrap_or_default();
            let is_glob = import.is_some_and(|import| import["is_glob"] == true);
            let path = if is_glob { path.to_owned() } else { format!("{path}::{name}") };
            match self.resolve(krate, &import.unwrap_or(item)["id"]) {
                Some((owner, item)) if item["inner"].get("module").is_some() => {
                    if owner.name == SIM {
                        continue;
                    }
                    // Another stable crate is listed under its own name.
                    if owner.json["root"] != item["id"] {
                        self.module(owner, item, &path);
                    }
                }
                Some((owner, item)) => self.item(owner, item),
                None => {}
            }
            self.lines.insert(format!("use {path}"));
        }
    }

    fn item(&mut self, krate: &'a Crate, item: &'a Value) {
        let Some((kind, inner)) = item["inner"].as_object().and_then(|it| it.iter().next()) else {
            return;
        };
        let is_ignored = !inner["blanket_impl"].is_null()
            || inner["is_negative"] == true
            || trait_name(inner).is_some_and(|name| IGNORED_TRAITS.contains(&name));
        if is_ignored || !self.seen.insert((&krate.name, item["id"].as_u64())) {
            return;
        }
        let signature = item["id"].as_u64().and_then(|id| krate.signatures.get(&id));
        let signature = signature.cloned().unwrap_or_default();

        let shape = inner["kind"].get("plain").or(inner["kind"].get("struct")).unwrap_or(inner);
        let members = [&shape["fields"], &inner["kind"]["tuple"], &inner["variants"]];
        let members: Vec<&Value> = members.iter().flat_map(|ids| krate.items(ids)).collect();
        let impls: Vec<&Value> = krate.items(&inner["impls"]).collect();
        let has_default =
            impls.iter().any(|it| trait_name(&it["inner"]["impl"]) == Some("Default"));
        let may_grow = item["attrs"].as_array().is_some_and(|it| it.contains(&"non_exhaustive".into()))
            || shape["has_stripped_fields"] == true
            // Requests are built with `..Default::default()`.
            || krate.name == "quorate_api" && kind == "struct" && has_default;
        if (kind == "enum" || shape.get("fields").is_some()) && !may_grow {
            self.lines.insert(format!("{signature} has only {}", names(members.iter().copied())));
        }
        if kind == "trait" {
            let required = krate.items(&inner["items"]).filter(|item| is_required(&item["inner"]));
            self.lines.insert(format!("{signature} requires only {}", names(required)));
            if inner["is_dyn_compatible"] == true {
                self.lines.insert(format!("{signature} is dyn compatible"));
            }
        }
        self.lines.extend(Some(signature).filter(|signature| !signature.is_empty()));

        // The trait decides the methods of its implementations.
        let items = krate.items(&inner["items"]).filter(|item| {
            trait_name(inner).is_none() || item["inner"].get("assoc_type").is_some()
        });
        for item in members.into_iter().chain(impls).chain(items) {
            self.item(krate, item);
        }
        if kind != "impl" && krate.name != SIM {
            self.mentioned_types(krate, inner);
        }
    }

    /// A type in a signature is part of the API even if it is not exported.
    fn mentioned_types(&mut self, krate: &'a Crate, value: &'a Value) {
        if let Some((owner, item)) = value.get("id").and_then(|id| self.resolve(krate, id)) {
            self.item(owner, item);
        }
        let values = value.as_object().into_iter().flat_map(|object| object.values());
        for value in values.chain(value.as_array().into_iter().flatten()) {
            self.mentioned_types(krate, value);
        }
    }
}

fn trait_name(implementation: &Value) -> Option<&str> {
    implementation["trait"]["path"].as_str()?.rsplit("::").next()
}

fn is_required(inner: &Value) -> bool {
    inner["function"]["has_body"] == false
        || inner.get("assoc_type").is_some_and(|it| it["type"].is_null())
        || inner.get("assoc_const").is_some_and(|it| it["value"].is_null())
}

fn names<'a>(items: impl Iterator<Item = &'a Value>) -> String {
    let names: BTreeSet<&str> = items.filter_map(|item| item["name"].as_str()).collect();
    format!("{{{}}}", Vec::from_iter(names).join(", "))
}

/// Removes modules from the paths in a signature, and hides which internal crate defines an item.
/// Both can change unnoticed by users; the `use` lines have the paths that they write.
fn shorten(signature: &str) -> String {
    let is_in_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let shorten_word = |word: &str| {
        let segments: Vec<&str> = word.split("::").collect();
        let [first, middle @ .., last] = &segments[..] else { return word.to_owned() };
        let first = if INTERNAL.contains(first) { "quorate" } else { first };
        let types = middle.iter().copied().skip_while(|it| it.starts_with(char::is_lowercase));
        [first].into_iter().chain(types).chain([*last]).collect::<Vec<_>>().join("::")
    };
    signature.split_inclusive(|c| !is_in_path(c)).map(shorten_word).collect()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    const INNER: &str = "
        pub mod deep {
            pub enum Closed { A, B { x: u8 } }
            #[non_exhaustive] pub enum Open { A, }
            pub struct Unnamed { pub reached: u8 }
            pub struct Private { pub unreached: u8 }
            pub trait Machine { fn apply(&self); }
        }";
    const OUTER: &str = "
        pub use inner::deep::{Closed, Machine, Open};
        pub struct Literal { pub a: u8 }
        #[derive(Clone)] pub struct Handle { hidden: u8 }
        impl Handle { pub fn get(&self, key: u8) -> inner::deep::Unnamed { loop {} } }
        pub mod tools { pub fn tool() {} }";

    fn api(edits: &[(&str, &str)]) -> BTreeSet<String> {
        let directory = tempfile::tempdir().unwrap();
        for (name, source) in [("inner", INNER), ("outer", OUTER)] {
            let source =
                edits.iter().fold(source.to_owned(), |it, edit| it.replace(edit.0, edit.1));
            std::fs::write(directory.path().join(format!("{name}.rs")), source).unwrap();
        }
        let json = "-Zunstable-options --output-format=json -o .";
        for line in [
            "rustc inner.rs --emit=metadata".to_owned(),
            format!("rustdoc inner.rs {json}"),
            format!("rustdoc outer.rs --extern inner=libinner.rmeta {json}"),
        ] {
            let (program, args) = line.split_once(' ').unwrap();
            let mut command = Command::new(program);
            command.args(args.split(' ')).args([
                "--edition=2024",
                "--crate-type=lib",
                "-Awarnings",
            ]);
            run(command.env("RUSTC_BOOTSTRAP", "1").current_dir(&directory)).unwrap();
        }
        list(directory.path(), &["outer"], &["inner"]).unwrap()
    }

    #[test]
    #[ignore = "needs Rust 1.95"]
    fn only_breaking_changes_remove_a_statement() {
        let old = api(&[]);
        let lost = |edits: &[(&str, &str)]| Vec::from_iter(old.difference(&api(edits)).cloned());
        let compatible = [
            ("Open { A,", "Open { A, B"),
            ("fn apply(&self);", "fn apply(&self); fn wake(&self) {}"),
            ("hidden: u8", "hidden: u8, pub shown: u8"),
            ("key: u8", "renamed: u8"),
            ("unreached: u8", "unreached: u16"),
            ("deep", "moved"),
            ("pub fn tool() {}", "pub fn tool() {} pub fn new() {}"),
        ];
        assert_eq!(lost(&compatible), [""; 0]);

        let breaking = [
            (("Closed { A,", "Closed { A, C,"), "Closed has only {A, B}"),
            (("x: u8", "x: u8, y: u8"), "Closed::B has only {x}"),
            (("pub a: u8", "pub a: u8, b: u8"), "Literal has only {a}"),
            (("fn apply(&self);", "fn apply(&self); fn wake(&self);"), "requires only {apply}"),
            ((" reached: u8", " reached: u16"), "Unnamed::reached: u8"),
            (("key: u8", "key: u16"), "Handle::get(&self, u8) -> inner::Unnamed"),
            (("#[derive(Clone)]", ""), "Clone for outer::Handle"),
            (("hidden: u8", "hidden: *const u8"), "Send for outer::Handle"),
            (("mod tools", "mod utils"), "use outer::tools::tool"),
            ((", Open}", "}"), "use outer::Open"),
        ];
        let lost = lost(&breaking.map(|(edit, _)| edit));
        for (_, statement) in breaking {
            assert!(lost.iter().any(|line| line.ends_with(statement)), "{statement}: {lost:#?}");
        }
    }
}
