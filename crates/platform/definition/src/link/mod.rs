//! Checks what one definition expects of others: the machines that it invokes or sends messages to.
//!
//! A definition compiles on its own, because the machines that it names can get new versions at any
//! time. A deployment runs these checks for each pair of versions that can meet
//! (`docs/reference/deployments.md`), so their results and costs are part of what `apply` does.
//!
//! ```
//! use quorate_definition::{Definition, Format, link, parse};
//!
//! let source = r#"
//!     format = 1
//!     machine = "switch"
//!     version = 1
//!     initial = "On"
//!     states.On.on.press.send = { machine = "lifecycle", id = "id", event = "strat" }
//! "#;
//! let switch = parse(source, Format::Toml).definition.ok_or("invalid definition")?;
//! let problems = link::check(&switch, &Definition::lifecycle());
//! assert_eq!(problems[0].message, r#"machine "lifecycle" does not handle the event "strat""#);
//! assert_eq!(problems[0].hint, r#"did you mean "start"?"#);
//! # Ok::<(), &str>(())
//! ```

mod incompatibility;
mod limits;
mod pair;
mod tasks;
mod unknown;

pub use self::incompatibility::{Cause, Contact, Effect, Incompatibility};
pub use self::limits::changed_limits;
pub use self::pair::{Pair, missing, renamed_outputs, withdrawn_fields};
pub use self::tasks::{compare_tasks, renamed_ordered_tasks, replaced_tasks};
pub use self::unknown::{Versions, without_newer_fields};
use crate::check::parse::{Checked, read};
use crate::foundation::meter::Meter;
use crate::model::definition::Definition;
use crate::syntax::diagnostic::{Report, Span};
use crate::syntax::format::Format;
use crate::syntax::tree::Item;
use crate::syntax::wording::join;

/// Returns what [fails](Effect::Fails) where `definition` names the machine of `other`, if these two
/// are the only versions.
pub fn check(definition: &Definition, other: &Definition) -> Vec<Incompatibility> {
    let pair = Pair {
        definition,
        other,
        roles: definition.send_roles(),
        versions: None,
        meets: &|_| true,
        meter: &Meter::new(usize::MAX),
    };
    let mut incompatibilities = pair.incompatibilities();
    incompatibilities.retain(|incompatibility| incompatibility.effect == Effect::Fails);
    incompatibilities.dedup();
    incompatibilities
}

impl Checked {
    /// Adds incompatibilities as errors and as warnings. `source` is the text that was parsed.
    pub fn add_incompatibilities(
        &mut self,
        source: &str,
        format: Format,
        errors: &[Incompatibility],
        warnings: &[Incompatibility],
    ) {
        let root = read(source, format, &mut Report::new(format));
        let span =
            |path| root.as_ref().and_then(|root| find_key(root, "", path)).unwrap_or_default();
        let mut report = Report::new(format);
        for Incompatibility { path, message, hint, .. } in errors {
            report.error(span(path), path, message.clone(), Some(hint.clone()));
        }
        for Incompatibility { path, message, hint, .. } in warnings {
            report.warning(span(path), path, message.clone(), Some(hint.clone()));
        }
        let (errors, warnings) = report.finish(source);
        self.definition.take_if(|_| !errors.is_empty());
        self.errors.extend(errors);
        self.warnings.extend(warnings);
    }
}

/// Finds the position of the key with the path `wanted`, below the `item` at `path`.
fn find_key(item: &Item, path: &str, wanted: &str) -> Option<Span> {
    item.value.members()?.iter().find_map(|member| {
        let path = join(path, &member.key);
        match wanted.strip_prefix(&path)? {
            "" => Some(member.key_span),
            rest if rest.starts_with('.') => find_key(&member.item, &path, wanted),
            _ => None,
        }
    })
}
