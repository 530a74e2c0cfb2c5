//! Checks one version of a parent or a sender against one version of its child or receiver.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::incompatibility::{Contact, Effect, Incompatibility, field_name};
use super::unknown::{Versions, remove_optional};
use crate::expr::Expression;
use crate::expr::field::Field;
use crate::expr::field::compare::{Comparison, FieldPath, Flow, MISMATCH_COST, Mismatch};
use crate::expr::fit::Sources;
use crate::foundation::meter::{FIELD_COST, ITEMS_PER_UNIT, Meter};
use crate::foundation::suggest::did_you_mean;
use crate::model::chart::{State, Transition};
use crate::model::definition::Definition;
use crate::model::invocation::{Child, FinalResult, Invocation};
use crate::model::references::Reference;
use crate::syntax::wording::join;

/// The cost of comparing a misspelled name with one candidate.
const SUGGESTION_COST: usize = 20;

/// Two versions that can meet.
pub struct Pair<'a> {
    /// The parent or the sender.
    pub definition: &'a Definition,
    /// The child or the receiver.
    pub other: &'a Definition,
    /// The roles with which the events of `definition` arrive.
    pub roles: &'a [String],
    /// Has the versions after `other`, which decide whether a field can be left out.
    pub versions: Option<&'a dyn Versions>,
    /// Selects the contacts that are checked.
    pub meets: &'a dyn Fn(&Contact) -> bool,
    /// Pays for the check, which is incomplete if this is exhausted.
    pub meter: &'a Meter,
}

impl std::fmt::Debug for Pair<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Pair").field(&self.definition.name()).field(&self.other.name()).finish()
    }
}

/// A table of expressions, with the declarations of what they read.
#[derive(Copy, Clone)]
struct Given<'a> {
    values: &'a [(String, Arc<Expression>)],
    context: &'a [Field],
    event: &'a [Field],
}

impl Given<'_> {
    fn compare(self, declared: &[Field], comparison: &mut Comparison<'_>) {
        let mut sources = Sources::new(self.context, self.event);
        let values = self.values.iter().map(|(name, value)| (name.as_str(), &**value));
        comparison
            .members(values, declared, |out, value, field| sources.compare(out, value, field));
    }
}

/// One contact in one state.
struct Site<'a> {
    path: &'a str,
    contact: Contact,
}

/// Reports the places at which `definition` names `machine`, which does not exist. The result is
/// incomplete if `meter` is exhausted.
pub fn missing(definition: &Definition, machine: &str, meter: &Meter) -> BTreeSet<Incompatibility> {
    let incompatibilities = references_to(definition, machine, meter).map(|(path, reference)| {
        meter.charge(MISMATCH_COST);
        let contact = match reference {
            Reference::Invoke(..) => Contact::Input,
            Reference::Send(action, _) => Contact::Message(action.event.clone()),
        };
        let hint = "apply it first, or pass both files to one `quorate apply`";
        Incompatibility::new(&path, contact, format!("machine {machine:?} does not exist"), hint)
    });
    incompatibilities.collect()
}

/// For each message to `receiver`, finds a field that it declares, and that the `new` version of the
/// sender passes in fewer places than the `old` one. The result is incomplete if `meter` is exhausted.
pub fn withdrawn_fields(
    old: &Definition,
    new: &Definition,
    receiver: &Definition,
    meter: &Meter,
) -> BTreeMap<Contact, String> {
    let [before, after] = [old, new].map(|sender| passed_fields(sender, receiver, meter));
    let fewer =
        before.into_iter().filter(|(key, places)| after.get(key).is_none_or(|it| it < places));
    let mut withdrawn = BTreeMap::new();
    for ((event, field), _) in fewer {
        withdrawn.entry(Contact::Message(event)).or_insert_with(|| field_name(&field));
    }
    withdrawn
}

/// Finds the output fields that `parent` declares and that only the `old` version of its child returns, if
/// the `new` one returns a field that the parent does not know. After such a rename, the parent would
/// silently take the default. The result is incomplete if `meter` is exhausted.
pub fn renamed_outputs(
    parent: &Definition,
    old: &Definition,
    new: &Definition,
    meter: &Meter,
) -> Vec<Incompatibility> {
    let incompatibilities = references_to(parent, new.name(), meter).filter_map(|(path, reference)| {
        let Reference::Invoke(invocation, _) = reference else { return None };
        let [before, after] = [old, new].map(|child| returned_fields(child, invocation, meter));
        let lost = field_name(before.matches?.difference(&after.matches?).next()?);
        let (added, _) = after.mismatches.iter().find(|(_, it)| *it == Mismatch::Unknown)?;
        let message = format!(
            "the output of {:?} no longer has {lost:?}, and the parent does not know {:?}",
            new.name(),
            field_name(added)
        );
        let hint =
            "if that is a rename, return both fields until the old parents are no longer in use";
        Some(Incompatibility {
            effect: Effect::MayFail,
            ..Incompatibility::new(&path, Contact::Output, message, hint)
        })
    });
    incompatibilities.collect()
}

/// Compares the outputs of all final states of `child` with what an invocation declares.
fn returned_fields<'a>(
    child: &Definition,
    invocation: &Invocation,
    meter: &'a Meter,
) -> Comparison<'a> {
    meter.charge(child.state_count());
    let mut comparison = Comparison::new(Flow::StoredToChecked, meter);
    comparison.matches = Some(BTreeSet::new());
    for state in child.states() {
        if let Some(FinalResult::Output(values)) = &child.node(state).result {
            Given { values, context: child.context(), event: &[] }
                .compare(invocation.output(), &mut comparison);
        }
    }
    comparison
}

/// Counts the places at which `sender` passes each field of each event of `receiver`.
fn passed_fields(
    sender: &Definition,
    receiver: &Definition,
    meter: &Meter,
) -> BTreeMap<(Arc<str>, FieldPath), usize> {
    let mut places = BTreeMap::new();
    for (_, reference) in references_to(sender, receiver.name(), meter) {
        let Reference::Send(action, event) = reference else { continue };
        let data = Given { values: &action.data, context: sender.context(), event };
        let mut comparison = Comparison::new(Flow::StoredToChecked, meter);
        comparison.matches = Some(BTreeSet::new());
        meter.charge(receiver.wildcards.len());
        for payload in receiver.payloads_for(&action.event) {
            data.compare(payload, &mut comparison);
        }
        for field in comparison.matches.into_iter().flatten() {
            *places.entry((action.event.clone(), field)).or_default() += 1;
        }
    }
    places
}

fn references_to<'a>(
    definition: &'a Definition,
    machine: &'a str,
    meter: &'a Meter,
) -> impl Iterator<Item = (String, Reference<'a>)> {
    let all = definition.references(meter).into_iter().take_while(|_| !meter.is_exhausted());
    all.filter(move |(_, it)| it.machine() == machine).map(|(state, reference)| {
        meter.charge(8 * FIELD_COST + state.path.len());
        (key_path(state, &reference), reference)
    })
}

fn key_path(state: &State, reference: &Reference<'_>) -> String {
    let names = state.path.split('.').filter(|name| !name.is_empty());
    let path = names.fold(String::new(), |path, name| join(&join(&path, "states"), name));
    match reference {
        Reference::Invoke(invocation, _) if invocation.is_spawned => "spawn".to_owned(),
        Reference::Invoke(..) => join(&path, "invoke"),
        Reference::Send(..) => path,
    }
}

impl Pair<'_> {
    /// Checks the places at which `definition` names the machine of `other`. The result is sorted,
    /// and has an incompatibility once for each invocation or message that has it.
    pub fn incompatibilities(&self) -> Vec<Incompatibility> {
        let mut all = Vec::new();
        for (path, reference) in references_to(self.definition, self.other.name(), self.meter) {
            let mut incompatibilities = BTreeSet::new();
            match reference {
                Reference::Invoke(invocation, child) => {
                    incompatibilities.extend(self.check_invoke(&path, invocation, child));
                }
                Reference::Send(action, event) => {
                    let context = self.definition.context();
                    if let Some(site) = self.site(&path, Contact::Message(action.event.clone())) {
                        let data = Given { values: &action.data, context, event };
                        let hint = "add it to the `on` of one of its states";
                        incompatibilities.extend(self.check_event(
                            &site,
                            &action.event,
                            data,
                            hint,
                        ));
                    }
                    if let Some(values) = &action.create
                        && let Some(site) = self.site(&path, Contact::Create(action.event.clone()))
                    {
                        incompatibilities
                            .extend(self.check_context(&site, Given { values, context, event }));
                    }
                }
            }
            all.extend(incompatibilities);
        }
        all.sort();
        all
    }

    fn site<'p>(&self, path: &'p str, contact: Contact) -> Option<Site<'p>> {
        (self.meets)(&contact).then_some(Site { path, contact })
    }

    fn failure(&self, site: &Site<'_>, message: String, hint: &str) -> Incompatibility {
        self.meter.charge(MISMATCH_COST);
        Incompatibility::new(site.path, site.contact.clone(), message, hint)
    }

    fn check_invoke(
        &self,
        path: &str,
        invocation: &Invocation,
        child: &Child,
    ) -> Vec<Incompatibility> {
        let mut incompatibilities = Vec::new();
        let input = Given {
            values: invocation.input.as_deref().unwrap_or_default(),
            context: self.definition.context(),
            event: &invocation.variable_fields,
        };
        if let Some(event) = &child.cancel_event
            && let Some(site) = self.site(path, Contact::Cancel(event.clone()))
        {
            let hint = "children get this event when they are cancelled; handle it, name another \
                        with `cancelEvent`, or set `abandon` to let them run on";
            incompatibilities =
                self.check_event(&site, event, Given { values: &[], ..input }, hint);
            if !incompatibilities.is_empty() && !self.may_cancel(invocation) {
                incompatibilities
                    .iter_mut()
                    .for_each(|incompatibility| incompatibility.effect = Effect::FailsForOperators);
            }
        }
        if let Some(site) = self.site(path, Contact::Input) {
            incompatibilities.extend(self.check_context(&site, input));
            incompatibilities.extend(self.check_initial_state(&site));
        }
        if let Some(site) = self.site(path, Contact::Output) {
            incompatibilities.extend(self.check_outputs(&site, invocation));
        }
        incompatibilities
    }

    fn check_context(&self, site: &Site<'_>, given: Given<'_>) -> Vec<Incompatibility> {
        let settable = self.other.context().iter().filter(|field| !field.is_internal);
        let declared = &settable.cloned().collect::<Vec<_>>();
        let has_internal = declared.len() < self.other.context().len();
        let remark = if has_internal { ", apart from its internal fields," } else { "" };
        let what = format!("the context of {:?}{remark}", self.other.name());
        let mismatches = self.compare(given, declared);
        mismatches.iter().map(|it| self.describe(site, &what, given, declared, it)).collect()
    }

    /// Checks that no `limit` can reject the creation of a child.
    fn check_initial_state(&self, site: &Site<'_>) -> Option<Incompatibility> {
        let child = self.other;
        let (limited, ..) = child.limits(child.initial_leaf(child.initial())).next()?;
        let state = child.state_name(limited);
        let message =
            format!("the child {:?} starts in {state:?}, which has a `limit`", child.name());
        let hint = format!(
            "to wait for a slot, start it in a queue state with `always = {state:?}`; to go \
             elsewhere, add a fallback there, as in [{state:?}, \"Full\"]"
        );
        Some(self.failure(site, message, &hint))
    }

    fn check_outputs(&self, site: &Site<'_>, invocation: &Invocation) -> Vec<Incompatibility> {
        let other = self.other;
        let name = other.name();
        self.meter.charge(other.state_count());
        let mut ends = other.states().filter(|state| other.is_final(*state)).peekable();
        if ends.peek().is_none() && !invocation.on_done.is_empty() {
            let message =
                format!("machine {name:?} has no final state, so `onDone` is never taken");
            let hint = "a child is done when it enters a final state at the top level";
            return vec![self.failure(site, message, hint)];
        }
        let mut incompatibilities = Vec::new();
        for state in ends.map(|state| other.node(state)) {
            let values: &[_] = match &state.result {
                Some(FinalResult::Error(_)) => continue,
                Some(FinalResult::Output(output)) => output,
                None => &[],
            };
            let given = Given { values, context: other.context(), event: &[] };
            let mismatches = self.compare(given, invocation.output());
            // The parent ignores what it does not declare.
            for mismatch in mismatches.iter().filter(|(_, it)| *it != Mismatch::Unknown) {
                let what = format!("the `output` that is expected of {name:?} in {:?}", state.path);
                incompatibilities.push(self.describe(
                    site,
                    &what,
                    given,
                    invocation.output(),
                    mismatch,
                ));
            }
        }
        incompatibilities
    }

    /// Whether a definition can end an invocation while children are running. Cancellations by
    /// operators are always possible, and are not considered.
    fn may_cancel(&self, invocation: &Invocation) -> bool {
        if invocation.is_spawned {
            return false;
        }
        let definition = self.definition;
        self.meter.charge(definition.state_count());
        let is_own = |it: &Transition| invocation.transitions().any(|own| std::ptr::eq(own, it));
        let contains = |state| match invocation.state {
            Some(owner) => definition.is_within(state, owner),
            None => !definition.is_final(state),
        };
        let is_related = |state: &_| {
            let is_beside =
                |it| definition.tree.other_regions(it).any(|it| definition.is_within(*state, it));
            contains(*state)
                || invocation
                    .state
                    .is_some_and(|it| definition.is_within(it, *state) || is_beside(it))
        };
        let states = definition.states().filter(is_related).map(|state| definition.node(state));
        // The `onDone` of a leaf waits for all its invocations.
        let waits = |it: &Transition| {
            let owner = definition.tree.node(invocation.state);
            owner.children.is_empty() && owner.on_done.iter().any(|own| std::ptr::eq(own, it))
        };
        let leaves = |it: &Transition| {
            let Some(to) = it.target else { return false };
            // The top level is never entered again.
            let Some(owner) = invocation.state else { return !contains(to) };
            // A global transition leaves its target alone if that is active.
            let source = it.source.or((to == owner && !it.reenter).then_some(owner));
            let domain = definition.domain(source, to, it.reenter);
            domain.is_none_or(|domain| domain != owner && definition.is_within(owner, domain))
        };
        let all = states.chain([definition.root()]).flat_map(|it| definition.transitions_of(it));
        let all = all.inspect(|_| self.meter.charge(FIELD_COST));
        (invocation.for_each.is_some() && invocation.fail_fast)
            || all.filter(|it| !is_own(it) && !waits(it)).any(leaves)
    }

    fn check_event(
        &self,
        site: &Site<'_>,
        event: &str,
        data: Given<'_>,
        hint: &str,
    ) -> Vec<Incompatibility> {
        let other = self.other;
        let name = other.name();
        if !other.knows_event(event) {
            let similar = self.suggest(event, other.event_count(), other.events());
            let message = format!("machine {name:?} does not handle the event {event:?}");
            return vec![self.failure(site, message, similar.as_deref().unwrap_or(hint))];
        }
        let mut incompatibilities = Vec::new();
        if !self.may_permit(event) {
            let message = format!("the event {event:?} of machine {name:?} requires a role");
            let hint = "a message has only the roles in `sendRoles`; list one there";
            incompatibilities.push(self.failure(site, message, hint));
        }
        let payloads = other.payloads_for(event);
        if payloads.is_empty() {
            // Such an event takes any data, and reads none of it.
            let unread = self.check_payload(site, event, data, &[]);
            incompatibilities.extend(unread.into_iter().filter(|it| it.effect == Effect::LeftOut));
        }
        for payload in payloads {
            incompatibilities.extend(self.check_payload(site, event, data, payload));
        }
        incompatibilities
    }

    fn check_payload(
        &self,
        site: &Site<'_>,
        event: &str,
        data: Given<'_>,
        payload: &[Field],
    ) -> Vec<Incompatibility> {
        let mismatches = self.compare(data, payload);
        let unknown = mismatches.iter().filter(|(_, it)| *it == Mismatch::Unknown);
        let mut rejected: BTreeSet<_> = unknown.map(|(field, _)| field.clone()).collect();
        if let Some(versions) = self.versions {
            remove_optional(&mut rejected, event, versions.newer_than(self.other), self.meter);
        }
        let what = format!("the payload of {event:?} in {:?}", self.other.name());
        let describe = |found: &(FieldPath, Mismatch)| {
            let mut incompatibility = self.describe(site, &what, data, payload, found);
            let (field, mismatch) = found;
            if *mismatch == Mismatch::Unknown && !rejected.contains(field) {
                incompatibility.effect = Effect::LeftOut;
                incompatibility.message.push_str(", so this optional field is left out");
                incompatibility.hint = "migrate the receivers if they need it".to_owned();
            }
            incompatibility
        };
        mismatches.iter().map(describe).collect()
    }

    /// Whether the roles permit some transition for `event`, in some state. Also true if the event
    /// has no transition at all, because then no role is missing.
    fn may_permit(&self, event: &str) -> bool {
        let other = self.other;
        self.meter
            .charge(other.wildcards.len() + other.state_count() * other.keys_for(event).count());
        let permits = |it: &Transition| {
            self.meter.charge(1 + it.roles.len() * self.roles.len() / ITEMS_PER_UNIT);
            it.roles.is_empty() || it.roles.iter().any(|role| self.roles.contains(role))
        };
        let mut transitions = other.transitions_anywhere(event).peekable();
        transitions.peek().is_none() || transitions.any(permits)
    }

    fn compare(&self, given: Given<'_>, declared: &[Field]) -> Vec<(FieldPath, Mismatch)> {
        let mut comparison = Comparison::new(Flow::StoredToChecked, self.meter);
        given.compare(declared, &mut comparison);
        comparison.mismatches
    }

    fn describe(
        &self,
        site: &Site<'_>,
        what: &str,
        given: Given<'_>,
        declared: &[Field],
        (field, mismatch): &(FieldPath, Mismatch),
    ) -> Incompatibility {
        let mut incompatibility =
            Incompatibility::of_field(site.path, site.contact.clone(), what, field, mismatch);
        if let ([name], Mismatch::Unknown) = (&field[..], mismatch) {
            let names = declared.iter().map(|it| it.name.as_str());
            incompatibility.hint =
                self.suggest(name, declared.len(), names).unwrap_or(incompatibility.hint);
        }
        // Accepting a possible failure of one expression does not accept it for another.
        if incompatibility.effect == Effect::MayFail
            && let Some((_, value)) = given.values.iter().find(|(name, _)| *name == field[0])
        {
            self.meter.charge(value.text().len() / 8);
            incompatibility.cause.detail.push_str(value.text());
        }
        incompatibility
    }

    /// The cost depends only on the `count` of the candidates, so a better suggestion does not change
    /// what `apply` does.
    fn suggest<'n>(
        &self,
        name: &str,
        count: usize,
        candidates: impl Iterator<Item = &'n str>,
    ) -> Option<String> {
        self.meter.charge(SUGGESTION_COST * count);
        did_you_mean(name, candidates).map(|similar| format!("did you mean {similar:?}?"))
    }
}
