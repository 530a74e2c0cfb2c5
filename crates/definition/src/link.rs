//! Checks what one definition expects of others: the machines that it invokes or sends messages to.
//!
//! A definition compiles on its own, because the machines that it names can get new versions at any
//! time. These checks therefore only catch mistakes early. What they miss still fails at run time,
//! with an event that the sender can handle.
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

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::check::parse::{Checked, read};
use crate::expr::field::{self, Field};
use crate::expr::{Expression, Type};
use crate::foundation::suggest::did_you_mean;
use crate::model::chart::{State, Transition};
use crate::model::definition::Definition;
use crate::model::invocation::{Child, FinalResult, Invocation};
use crate::model::message::SendAction;
use crate::model::references::Reference;
use crate::model::task::Input;
use crate::syntax::diagnostic::{Report, Span};
use crate::syntax::format::Format;
use crate::syntax::tree::Item;
use crate::syntax::wording::join;

/// Something that a definition expects of another machine, and that this machine does not offer.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LinkError {
    /// The key of the state that has the `invoke` or the `send`, as in `states.Shipping.invoke`.
    pub path: String,
    /// What is wrong, in one line.
    pub message: String,
    /// How to fix it.
    pub hint: String,
}

/// Checks the places at which `definition` names the machine of `other`.
pub fn check(definition: &Definition, other: &Definition) -> Vec<LinkError> {
    let mut errors = BTreeSet::new();
    for (state, reference) in definition.references() {
        if reference.machine() != other.name() {
            continue;
        }
        let mut link =
            Link { definition, other, path: key_path(state, &reference), errors: &mut errors };
        match reference {
            Reference::Invoke(invocation, child) => link.check_invoke(invocation, child),
            Reference::Send(action) => link.check_send(action),
        }
    }
    errors.into_iter().collect()
}

/// Reports the places at which `definition` names `machine`, which does not exist.
pub fn missing(definition: &Definition, machine: &str) -> Vec<LinkError> {
    let references = definition.references().into_iter().filter(|(_, it)| it.machine() == machine);
    let errors = references.map(|(state, reference)| LinkError {
        path: key_path(state, &reference),
        message: format!("machine {machine:?} does not exist"),
        hint: "apply it first, or pass both files to one `quorate apply`".to_owned(),
    });
    errors.collect::<BTreeSet<_>>().into_iter().collect()
}

fn key_path(state: &State, reference: &Reference<'_>) -> String {
    let names = state.path.split('.').filter(|name| !name.is_empty());
    let path = names.fold(String::new(), |path, name| join(&join(&path, "states"), name));
    match reference {
        Reference::Invoke(..) => join(&path, "invoke"),
        Reference::Send(_) => path,
    }
}

struct Link<'a> {
    definition: &'a Definition,
    other: &'a Definition,
    path: String,
    errors: &'a mut BTreeSet<LinkError>,
}

impl Link<'_> {
    fn error(&mut self, message: String, hint: impl Into<String>) {
        self.errors.insert(LinkError { path: self.path.clone(), message, hint: hint.into() });
    }

    fn check_invoke(&mut self, invocation: &Invocation, child: &Child) {
        let other = self.other;
        let name = other.name();
        let context = format!("the context of {name:?}");
        self.check_fields(
            invocation.input.as_deref().unwrap_or_default(),
            other.context(),
            &context,
        );
        if let Some(event) = child.cancel_event.as_deref().filter(|_| self.may_cancel(invocation)) {
            let hint = "children get this event when they are cancelled; handle it, name another \
                        with `cancelEvent`, or set `abandon` to let them run on";
            self.check_event(event, &[], hint);
        }

        let mut ends = other.states().filter(|state| other.is_final(*state)).peekable();
        if ends.peek().is_none() && !invocation.on_done.is_empty() {
            let message =
                format!("machine {name:?} has no final state, so `onDone` is never taken");
            self.error(message, "a child is done when it enters a final state at the top level");
        }
        for state in ends.map(|state| other.node(state)) {
            let output: &[_] = match &state.result {
                Some(FinalResult::Error { .. }) => continue,
                Some(FinalResult::Output(output)) => output,
                None => &[],
            };
            // The parent ignores what it does not declare.
            let is_declared = |name: &str| field::position(invocation.output(), name).is_some();
            let output: Input = output.iter().filter(|it| is_declared(&it.0)).cloned().collect();
            let what = format!("the `output` that is expected of {name:?} in {:?}", state.path);
            self.check_fields(&output, invocation.output(), &what);
        }
    }

    /// Whether a definition can end an invocation while children are running. Cancellations by
    /// operators are always possible, and are not considered.
    fn may_cancel(&self, invocation: &Invocation) -> bool {
        let definition = self.definition;
        let is_own = |it: &Transition| invocation.transitions().any(|own| std::ptr::eq(own, it));
        let contains = |state| match invocation.state {
            Some(owner) => definition.is_within(state, owner),
            None => !definition.is_final(state),
        };
        let is_related = |state: &_| {
            contains(*state) || invocation.state.is_some_and(|it| definition.is_within(it, *state))
        };
        let states = definition.states().filter(is_related).map(|state| definition.node(state));
        // The `onDone` of a leaf waits for all its invocations.
        let waits = |it: &Transition| {
            let owner = definition.tree.node(invocation.state);
            owner.children.is_empty() && owner.on_done.iter().any(|own| std::ptr::eq(own, it))
        };
        // The top level is never entered again.
        let leaves = |it: &Transition| {
            it.target.is_some_and(|to| (it.reenter && invocation.state.is_some()) || !contains(to))
        };
        let all = states.chain([definition.root()]).flat_map(|it| definition.transitions_of(it));
        (invocation.for_each.is_some() && invocation.fail_fast)
            || all.filter(|it| !is_own(it) && !waits(it)).any(leaves)
    }

    fn check_send(&mut self, action: &SendAction) {
        self.check_event(&action.event, &action.data, "add it to the `on` of one of its states");
        if let Some(given) = &action.create {
            let what = format!("the context of {:?}", self.other.name());
            self.check_fields(given, self.other.context(), &what);
        }
    }

    fn check_event(&mut self, event: &str, data: &[(String, Arc<Expression>)], hint: &str) {
        let other = self.other;
        let name = other.name();
        if !other.knows_event(event) {
            let similar = did_you_mean(event, other.events());
            let hint =
                similar.map_or_else(|| hint.to_owned(), |it| format!("did you mean {it:?}?"));
            return self
                .error(format!("machine {name:?} does not handle the event {event:?}"), hint);
        }
        if !may_permit(other, event, self.definition.send_roles()) {
            let message = format!("the event {event:?} of machine {name:?} requires a role");
            self.error(message, "a message has only the roles in `sendRoles`; list one there");
        }
        if let Some(payload) = other.keys_for(event).find_map(|key| other.payload(key)) {
            self.check_fields(data, payload, &format!("the payload of {event:?} in {name:?}"));
        }
    }

    /// Checks that expressions supply the `declared` fields, which `what` names in messages.
    fn check_fields(
        &mut self,
        given: &[(String, Arc<Expression>)],
        declared: &[Field],
        what: &str,
    ) {
        for (name, expression) in given {
            let Some(field) = field::position(declared, name).map(|index| &declared[index]) else {
                let similar = did_you_mean(name, declared.iter().map(|it| it.name.as_str()));
                let hint = similar.map(|it| format!("did you mean {it:?}?"));
                let hint = hint.unwrap_or_else(|| "declare it there, or remove it here".to_owned());
                self.error(format!("{what} has no field {name:?}"), hint);
                continue;
            };
            let kind = expression.kind();
            let is_unset = *kind == Type::Null && field.default.is_some();
            if !is_unset && !field.kind.accepts(kind) {
                let expected = field.kind.name();
                let found = kind.name();
                let message = format!("{name:?} is {expected} in {what}, but gets {found}");
                self.error(message, "use the same type in both machines, or convert the value");
            } else if let Err(error) = expression.check_enums(field) {
                self.error(
                    format!("{name:?} in {what}: {}", error.what),
                    error.hint.unwrap_or_default(),
                );
            }
        }
        let is_required =
            |field: &&Field| field.default.is_none() && field.computed_default.is_none();
        for Field { name, .. } in declared.iter().filter(is_required) {
            if given.iter().all(|(other, _)| other != name) {
                let message = format!("{what} requires the field {name:?}");
                self.error(message, "supply it, or make it optional");
            }
        }
    }
}

/// Whether a caller with `roles` may take some transition for `event`, in some state. Also true if
/// the event has no transition at all, because then no role is missing.
fn may_permit(definition: &Definition, event: &str, roles: &[String]) -> bool {
    let permits =
        |it: &Transition| it.roles.is_empty() || it.roles.iter().any(|role| roles.contains(role));
    let mut transitions = definition.transitions_anywhere(event).peekable();
    transitions.peek().is_none() || transitions.any(permits)
}

impl Checked {
    /// Adds the results of [`check`] and [`missing`] as errors. `source` is the text that was
    /// parsed.
    pub fn add_link_errors(&mut self, source: &str, format: Format, errors: Vec<LinkError>) {
        if errors.is_empty() {
            return;
        }
        let root = read(source, format, &mut Report::new(format));
        let mut report = Report::new(format);
        for LinkError { path, message, hint } in errors {
            let span = root.as_ref().and_then(|root| find_key(root, "", &path));
            report.error(span.unwrap_or_default(), &path, message, Some(hint));
        }
        self.errors.extend(report.finish(source).0);
        self.definition = None;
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
