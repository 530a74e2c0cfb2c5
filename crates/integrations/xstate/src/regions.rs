//! What a config with parallel states needs to become a definition: a state around the regions of a
//! parallel machine, `stateIn` expressions, and a warning about the order of regions.

use quorate_definition::internal::{Item, Report, Value, find, join};

use crate::invoke::unique_name;
use crate::table::{Table, as_list, as_object, as_str, get, get_object, get_str, is_blank, text};
use crate::tree::{ROOT, Tree};

/// Moves the regions of a parallel machine into a new state, because the top level of a definition
/// cannot be parallel. Returns whether the machine was parallel.
///
/// XState ends such a machine when all its regions are final. If that can happen, the new state gets
/// an `onDone` that leads to a new final state.
pub(crate) fn wrap_parallel_root(root: &mut Item) -> bool {
    let Value::Object(members) = &mut root.value else { return false };
    let regions = get_object(members, "states");
    let Some(kind) = get(members, "type") else { return false };
    if as_str(kind) != Some("parallel") || regions.is_empty() {
        return false;
    }
    let span = kind.span;
    // The new names differ from those of the regions, so that they cannot hide a target.
    let mut taken = regions.iter().map(|region| region.key.clone()).collect();
    let name = unique_name("active", &mut taken);
    let mut parallel = Table::new(span);
    parallel.copy(members, &["type", "states"]);
    let mut states = Table::new(span);
    if regions.iter().all(|region| has_final_child(&region.item)) {
        let end = unique_name("done", &mut taken);
        states.put(&name, parallel.with("onDone", text(&end, span)).item());
        states.put(&end, Table::new(span).with("type", text("final", span)).item());
    } else {
        states.put(&name, parallel.item());
    }
    members.retain(|member| !["type", "initial", "states"].contains(&member.key.as_str()));
    let added = Table::new(span).with("initial", text(&name, span)).with("states", states.item());
    members.extend(added.members);
    true
}

fn has_final_child(state: &Item) -> bool {
    let children = get_object(as_object(state).unwrap_or_default(), "states");
    let mut children = children.iter().filter_map(|child| as_object(&child.item));
    children.any(|child| get_str(child, "type") == Some("final"))
}

/// Returns the argument of `{"type": "stateIn", "params": {"stateValue": …}}`, which is how the
/// export code in `docs/guides/xstate.md` writes the `stateIn` guard of XState 5.
pub(crate) fn state_in_argument(guard: &Item) -> Option<&Item> {
    let members = as_object(guard).filter(|it| get_str(it, "type") == Some("stateIn"))?;
    get(get_object(members, "params"), "stateValue")
}

/// Converts an `#id`, or a state value below `scope`, to an expression that tests its states. Returns
/// `None` if one of them does not exist.
pub(crate) fn state_test(tree: &Tree<'_>, scope: usize, value: &Item) -> Option<String> {
    let state = match (as_str(value), as_object(value)) {
        (Some(id), _) if id.starts_with('#') => tree.xstate_target(scope, id)?,
        (Some(path), _) => tree.descend(scope, path)?,
        (_, Some([])) => scope,
        (_, children) => {
            let tests = children?.iter().map(|child| {
                state_test(tree, *tree.nodes[scope].by_key.get(child.key.as_str())?, &child.item)
            });
            return Some(tests.collect::<Option<Vec<_>>>()?.join(" && "));
        }
    };
    Some(if state == ROOT {
        "true".into()
    } else {
        format!("stateIn('{}')", tree.nodes[state].path)
    })
}

/// Warns if Quorate, which orders regions by name, could get another result than XState, which orders
/// them as they are written.
pub(crate) fn check_order(tree: &Tree<'_>, parallel: usize, report: &mut Report) {
    let node = &tree.nodes[parallel];
    let regions = node.children.iter().map(|region| &tree.nodes[*region]);
    let regions: Vec<_> = regions.filter(|region| depends_on_order(region.item)).collect();
    if let Some([first, second]) = regions.windows(2).find(|pair| pair[0].name > pair[1].name)
        && let Some(states) = find(node.members, "states")
    {
        let (first, second) = (&first.name, &second.name);
        let message = format!(
            "XState runs the actions, timers and `always` of {first:?} before those of {second:?}, \
             but Quorate orders regions by name"
        );
        let hint = "if one depends on the other, rename them".to_owned();
        report.warning(states.key_span, &join(&node.place, "states"), message, Some(hint));
    }
}

/// Whether a part of a config has actions, or transitions that can compete with those of other regions.
fn depends_on_order(item: &Item) -> bool {
    const KEYS: [&str; 9] =
        ["entry", "exit", "onEntry", "onExit", "actions", "after", "always", "", "onDone"];
    let mut members = as_list(item).iter().filter_map(as_object).flatten();
    members.any(|it| KEYS.contains(&&*it.key) && !is_blank(&it.item) || depends_on_order(&it.item))
}
