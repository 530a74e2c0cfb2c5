//! Reports the paths on which an effect is neither kept nor undone, and cleanups that can overtake the
//! work that they clean up.

use crate::check::draft::{Draft, DraftInvocation};
use crate::expr::parser::{TOO_MUCH_WORK, TOO_MUCH_WORK_HINT};
use crate::foundation::meter::{DEFINITION_TYPES_BUDGET, Meter};
use crate::model::chart::{StateId, TimerKind};
use crate::model::definition::Definition;
use crate::model::proof::{Counterexample, Proof, Violation};
use crate::model::reachability::Occasion;
use crate::syntax::diagnostic::Report;
use crate::syntax::wording::{assignment, join};

/// The most steps of a path that a message shows. Longer paths lose their middle.
const MAX_SHOWN_STEPS: usize = 12;

/// Reports a shortest counterexample for each invocation with `undo`.
pub(super) fn unsettled_effects(definition: &Definition, draft: &Draft, report: &mut Report) {
    let meter = &Meter::new(DEFINITION_TYPES_BUDGET);
    let mut names = definition.logged_names();
    for DraftInvocation { invocation, key_span, key_path, .. } in invocations(draft) {
        let name = &*invocation.name;
        if invocation.undo.is_none() || !names.remove(name) {
            continue;
        }
        let path = join(key_path, "undo");
        meter.charge(definition.invocations().len());
        if let Some(found) = Proof::from_invocation(definition, name).next_counterexample(meter) {
            let (problem, hint) = explain(definition, name, &found, report);
            let message = format!("{problem}: {}", show_path(definition, &found));
            report.error(*key_span, &path, message, Some(hint));
        } else if meter.is_exhausted() {
            let hint = Some(TOO_MUCH_WORK_HINT.to_owned());
            return report.error(*key_span, &path, TOO_MUCH_WORK, hint);
        }
    }
}

fn invocations(draft: &Draft) -> impl Iterator<Item = &DraftInvocation> {
    draft.states.iter().chain([&draft.root]).flat_map(|state| &state.invocations)
}

/// Returns the problem, and the smallest changes that solve it.
fn explain(
    definition: &Definition,
    name: &str,
    found: &Counterexample,
    report: &Report,
) -> (String, String) {
    let enabled = |key| assignment(report, key, "true");
    let undoes = |state: &StateId| {
        definition.node(*state).compensate.as_ref().is_some_and(|it| it.selects(name))
    };
    let undoing = definition.states().find(undoes).map_or_else(
        || format!("a state with {}", enabled("compensate")),
        |state| format!("{:?}", definition.state_name(state)),
    );
    // An unfinished compensation is repaired at the step that leaves it.
    let interrupted = found.steps.iter().rfind(|(leaf, _)| undoes(leaf));
    let (leaf, occasion) = interrupted.or(found.steps.last()).expect("a path has a step");
    let step = format!("`{}` in {:?}", label(definition, *occasion), definition.state_name(*leaf));
    let problem = match found.violation {
        Violation::Ends(_) => format!("the effects of {name:?} may be neither kept nor undone"),
        Violation::Repeats => format!("{name:?} can run again before it is kept or undone"),
        Violation::Commits(_) => format!("{name:?} can be committed while it is partly undone"),
    };
    let hint = match found.violation {
        Violation::Ends(end) if interrupted.is_none() => format!(
            "to undo them, let {step} lead to {undoing}; to keep them, add {} to {:?}",
            enabled("commit"),
            definition.state_name(end)
        ),
        Violation::Repeats if interrupted.is_none() => format!(
            "let {step} lead to {undoing}; add {} if the effects are meant to add up; \
             or give another `name` to a different step",
            enabled("accumulate")
        ),
        Violation::Ends(_) | Violation::Repeats | Violation::Commits(_) => {
            format!("only `onDone` finishes a compensation, so {step} must not leave it for good")
        }
    };
    (problem, hint)
}

/// Shows a path as in `Charging -(cancel)-> Cancelled`.
fn show_path(definition: &Definition, found: &Counterexample) -> String {
    let show = |(leaf, occasion): &(StateId, Occasion)| {
        format!("{} -({})-> ", definition.state_name(*leaf), label(definition, *occasion))
    };
    let mut steps: Vec<String> = found.steps.iter().map(show).collect();
    if steps.len() > MAX_SHOWN_STEPS {
        let middle = MAX_SHOWN_STEPS / 2..steps.len() - MAX_SHOWN_STEPS / 2;
        steps.splice(middle, ["... ".to_owned()]);
    }
    steps.concat() + definition.state_name(found.end)
}

fn label(definition: &Definition, occasion: Occasion) -> String {
    match occasion {
        Occasion::Event(event) => definition.event_name(event).to_owned(),
        Occasion::Timer(id) if definition.timer(id).kind == TimerKind::After => {
            format!("after.{}", definition.timer(id).name)
        }
        Occasion::Timer(_) => "onTimeout".to_owned(),
        Occasion::Done(_) | Occasion::OnDone => "onDone".to_owned(),
        Occasion::Error(_) => "onError".to_owned(),
        Occasion::Always => "always".to_owned(),
    }
}

/// Warns of an `onError` that starts other work while the remaining items may still be running.
pub(super) fn overtaken_items(definition: &Definition, draft: &Draft, report: &mut Report) {
    for DraftInvocation { invocation, key_span, key_path, on_error, .. } in invocations(draft) {
        let is_concurrent = invocation.for_each.is_some() && invocation.max_concurrency != Some(1);
        let has_siblings = definition.tree.node(invocation.state).invocations.len() > 1;
        if !(invocation.fail_fast && (is_concurrent || has_siblings)) {
            continue;
        }
        let mut entered = on_error.iter().flat_map(|draft| {
            let (source, reenter) = (draft.transition.source, draft.transition.reenter);
            draft.transition.target.into_iter().flat_map(move |target| {
                definition.tree.entered(definition.domain(source, target, reenter), target)
            })
        });
        if let Some(id) = entered.find_map(|state| definition.node(state).invocations.first()) {
            let next = &definition.invocation(*id).name;
            let message = format!("{next:?} can start while cancelled items are still running");
            let compensate = assignment(report, "compensate", "true");
            let hint =
                format!("let `onError` lead to a state with {compensate}, which waits for them");
            report.warning(*key_span, &join(key_path, "onError"), message, Some(hint));
        }
    }
}
