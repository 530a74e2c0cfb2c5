//! Converts between definitions and the JSON form of [XState 5](https://stately.ai/docs/machines)
//! machine configs, and reads those of XState 4 too. `docs/guides/xstate.md` describes the
//! mapping.
//!
//! ```
//! use quorate_definition::Format;
//! use quorate_xstate::{Version, import};
//!
//! let config = r#"{
//!     "id": "light",
//!     "initial": "green",
//!     "states": {
//!         "green": { "after": { "30000": "red" } },
//!         "red": { "on": { "GO": "green" } }
//!     }
//! }"#;
//! let converted = import(config, "unnamed", Some(Version::V5), Format::Toml);
//! assert!(converted.errors.is_empty());
//! assert!(converted.text.is_some_and(|text| text.contains(r#"after."30s" = "red""#)));
//! ```
//!
//! Both directions rewrite syntax trees, so they keep the order of the source and can point into
//! it.

mod context;
mod export;
mod import;
mod invoke;
mod regions;
mod table;
mod tree;

use std::sync::Arc;

use quorate_definition::internal::{Item, Report, Value, check_tree, pretty, read_json, read_toml};
use quorate_definition::{Checked, Definition, Diagnostic, Format, MAX_SOURCE_BYTES, Span, parse};

/// The maximum size of an XState config, in bytes. It is more verbose than a definition.
pub const MAX_CONFIG_BYTES: usize = 4 * MAX_SOURCE_BYTES;

/// A major version of XState. The same config can behave differently in the two.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Version {
    /// XState 4: a transition enters its source again, unless its target starts with a dot.
    V4,
    /// XState 5: a transition enters its source again only with `reenter`.
    V5,
}

/// The result of a conversion. The positions of the diagnostics refer to its input.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Converted {
    /// The converted document, or `None` if the input was refused; `errors` then says why.
    pub text: Option<String>,
    /// The definition that was read or written, if it is valid.
    pub definition: Option<Arc<Definition>>,
    /// What could not be converted. A converted definition is valid if and only if this is empty.
    pub errors: Vec<Diagnostic>,
    /// What was renamed or left out, and what will behave differently.
    pub warnings: Vec<Diagnostic>,
}

/// Converts an XState config of at most [`MAX_CONFIG_BYTES`] to a definition. `name` names the
/// machine if the config has no `id`.
///
/// Without a `version`, keys that only one version knows decide. If there are none, the config is
/// read as XState 5, with a warning at each transition that would differ in XState 4.
///
/// What has no equivalent, such as a named guard or action, is reported as an error and marked with
/// `TODO` in the definition, which is invalid at that location until the mark is replaced. Never
/// panics, whatever the input.
pub fn import(config: &str, name: &str, version: Option<Version>, format: Format) -> Converted {
    let mut report = Report::new(Format::Json);
    let (text, definition) = import_text(config, name, version, format, &mut report).unzip();
    let (errors, warnings) = report.finish(config);
    Converted { text, definition: definition.flatten(), errors, warnings }
}

fn import_text(
    config: &str,
    name: &str,
    version: Option<Version>,
    format: Format,
    report: &mut Report,
) -> Option<(String, Option<Arc<Definition>>)> {
    if config.len() > MAX_CONFIG_BYTES {
        return too_large("the config", MAX_CONFIG_BYTES, report);
    }
    let root = read_json(config, report).filter(|_| !report.has_faults())?;
    let mut definition = import::definition(root, name, version, report)?;
    if format == Format::Toml {
        remove_nulls(&mut definition, report);
    }
    let Some(text) = pretty(&definition, format, MAX_SOURCE_BYTES) else {
        return too_large("the definition", MAX_SOURCE_BYTES, report);
    };
    if report.has_faults() {
        if !report.is_blocked() {
            // Report this early, so that the user does not fill in all marks for a chart that
            // cannot run.
            report.ignoring_todos(|report| check_tree(&definition, report));
        }
        return Some((text, None));
    }
    let checked = parse(&text, format);
    if !checked.errors.is_empty() || !checked.warnings.is_empty() {
        // The tree still has the positions of the config, which is what the user edits.
        check_tree(&definition, report);
    }
    if let Some(error) = checked.errors.into_iter().next().filter(|_| !report.has_faults()) {
        report.error(Span::default(), &error.path, error.message, error.hint);
    }
    Some((text, checked.definition))
}

/// Converts a definition to an XState config. What XState has no key for travels in
/// `meta.quorate`, so [`import`] returns a definition with the same hash.
///
/// An invalid definition is refused with the errors of [`parse`].
pub fn export(source: &str, format: Format) -> Converted {
    let Checked { definition, errors, .. } = parse(source, format);
    if !errors.is_empty() {
        return Converted { text: None, definition, errors, warnings: Vec::new() };
    }
    let mut report = Report::new(format);
    let root = match format {
        Format::Toml => read_toml(source, &mut report),
        Format::Json => read_json(source, &mut report),
    };
    let text = root
        .and_then(|root| export::config(&root, &mut report))
        .and_then(|config| pretty(&config, Format::Json, MAX_CONFIG_BYTES))
        .or_else(|| too_large("the config", MAX_CONFIG_BYTES, &mut report));
    let (errors, mut warnings) = report.finish(source);
    // Each copy of a transition with `from` repeats its warnings.
    warnings.dedup();
    Converted { text, definition, errors, warnings }
}

/// Replaces all other diagnostics, which may result from stopping early.
fn too_large<T>(what: &str, limit: usize, report: &mut Report) -> Option<T> {
    *report = Report::new(report.format);
    report.error(Span::default(), "", format!("{what} is too large (limit {limit} bytes)"), None);
    None
}

fn remove_nulls(item: &mut Item, report: &mut Report) {
    let mut keep = |item: &mut Item| {
        if item.value == Value::Null {
            let hint = Some("convert to JSON to keep it".to_owned());
            report.warning(item.span, "", "left out `null`, which TOML does not have", hint);
        }
        remove_nulls(item, report);
        item.value != Value::Null
    };
    if let Value::Array(items) = &mut item.value {
        items.retain_mut(keep);
    } else if let Value::Object(members) = &mut item.value {
        members.retain_mut(|member| keep(&mut member.item));
    }
}
