//! Finds the states of a definition and how they are nested, so that the rest of the check can
//! resolve their names.

use crate::foundation::limits::{MAX_REGIONS, MAX_STATE_DEPTH, MAX_STATES};
use crate::foundation::names::{MAX_PATH_BYTES, NameError, check_state_name};
use crate::foundation::quote::quoted;
use crate::model::chart::{State, StateId, Tree};
use crate::syntax::diagnostic::{Report, Span};
use crate::syntax::format::Format;
use crate::syntax::members::{find, object, root_span, string};
use crate::syntax::tree::{Item, Member};
use crate::syntax::wording::{assignment, join};

/// Where a state is declared.
pub(crate) struct Source<'a> {
    /// The path of the state, such as `A.B`.
    path: String,
    parent: Option<String>,
    /// The path of its key, such as `states.A.states.B`.
    pub(crate) key_path: String,
    pub(crate) key_span: Span,
    pub(crate) members: &'a [Member],
}

/// Returns a tree in which only the structure is filled in, and the source of each state.
pub(crate) fn outline<'a>(
    root: &Item,
    members: &'a [Member],
    report: &mut Report,
) -> Option<(Tree, Vec<Source<'a>>)> {
    let top = Source {
        path: String::new(),
        parent: None,
        key_path: String::new(),
        key_span: root_span(root),
        members,
    };
    let Some(sources) = collect_all(&top, report) else {
        initial(&top, None, report);
        return None;
    };
    let state =
        |source: &Source<'_>| State { path: source.path.as_str().into(), ..State::default() };
    let mut tree = Tree { root: State::default(), states: sources.iter().map(state).collect() };
    for (id, source) in tree.ids().zip(&sources) {
        let parent = source.parent.as_ref().and_then(|parent| tree.find(parent));
        tree.node_mut(Some(id)).parent = parent;
        tree.node_mut(parent).children.push(id);
    }
    tree.root.initial = initial(&top, Some((&tree, None)), report);
    for (id, source) in tree.ids().zip(&sources) {
        let is_parent = !tree.get(id).children.is_empty();
        let parent = tree.node(tree.get(id).parent);
        let region = if parent.is_parallel { Some(id) } else { parent.region };
        let kind = kind(source, is_parent, report);
        let node = tree.node_mut(Some(id));
        (node.is_final, node.is_parallel) = (kind == Some("final"), kind == Some("parallel"));
        node.region = region;
        check_regions(id, node, source, report);
        if node.is_parallel {
            continue;
        }
        if is_parent {
            tree.node_mut(Some(id)).initial = initial(source, Some((&tree, Some(id))), report);
        } else if let Some(found) = find(source.members, "initial")
            // Children that were left out have errors of their own.
            && declared_children(source).is_empty()
        {
            let hint = Some("remove it, or declare the children under `states`".to_owned());
            let path = join(&source.key_path, "initial");
            report.error(found.key_span, &path, "`initial` requires child states", hint);
        }
    }
    Some((tree, sources))
}

/// Returns all states, sorted by path.
fn collect_all<'a>(top: &Source<'a>, report: &mut Report) -> Option<Vec<Source<'a>>> {
    let found = find(top.members, "states");
    let declared = found.map_or(Some(&[][..]), |found| object(&found.item, "states", report))?;
    let span = found.map_or(top.key_span, |found| found.key_span);
    if declared.is_empty() {
        let hint = match report.format {
            Format::Toml => "add at least one state, for example [states.Init]",
            Format::Json => "add at least one state, for example \"states\": {\"Init\": {}}",
        };
        report.error(span, "states", "machine has no states", Some(hint.to_owned()));
        return None;
    }
    let mut sources = Vec::new();
    let count = collect(top, 1, &mut sources, report);
    if count > MAX_STATES {
        report.error(
            span,
            "states",
            format!("too many states: {count} (limit {MAX_STATES})"),
            None,
        );
        return None;
    }
    sources.sort_by(|a, b| a.path.cmp(&b.path));
    Some(sources)
}

/// Adds the descendants of `parent` to `sources` until there are too many, and counts them.
fn collect<'a>(
    parent: &Source<'a>,
    depth: usize,
    sources: &mut Vec<Source<'a>>,
    report: &mut Report,
) -> usize {
    let Some(found) = find(parent.members, "states") else { return 0 };
    let states_path = join(&parent.key_path, "states");
    let declared = object(&found.item, &states_path, report).unwrap_or_default();
    if depth > MAX_STATE_DEPTH && !declared.is_empty() {
        let message = format!("states are nested too deeply (limit {MAX_STATE_DEPTH} levels)");
        report.error(found.key_span, &states_path, message, None);
        return 0;
    }
    let mut count = declared.len();
    for Member { key, key_span, item } in declared {
        if sources.len() > MAX_STATES {
            break;
        }
        let key_path = join(&states_path, key);
        let parent = (depth > 1).then(|| parent.path.clone());
        let path = parent.as_ref().map_or_else(|| key.clone(), |parent| format!("{parent}.{key}"));
        if let Err(error) = check_state_name(key) {
            let hint = key.contains('.').then(|| "declare a child under `states`".to_owned());
            report.error(*key_span, &key_path, error.to_string(), hint);
        } else if key == "ignore" || key == "defer" {
            let effect = if key == "ignore" { "ignored" } else { "deferred" };
            let hint = Some(format!("`{key}` marks an event as {effect}; choose another name"));
            report.error(*key_span, &key_path, format!("`{key}` is a reserved name"), hint);
        } else if path.len() > MAX_PATH_BYTES {
            report.error(
                *key_span,
                &key_path,
                NameError::PathTooLong(path.len()).to_string(),
                None,
            );
        }
        // A name with a dot could collide with the path of another state, and an overlong name
        // would be copied into the path of every descendant.
        if key.contains('.') || path.len() > MAX_PATH_BYTES {
            continue;
        }
        let members = object(item, &key_path, report).unwrap_or_default();
        let source = Source { path, parent, key_path, key_span: *key_span, members };
        count += collect(&source, depth + 1, sources, report);
        sources.push(source);
    }
    count
}

/// Reads the `initial` of a state in a tree. Without a tree, only its presence is checked.
fn initial(
    source: &Source<'_>,
    state: Option<(&Tree, Option<StateId>)>,
    report: &mut Report,
) -> Option<StateId> {
    let path = join(&source.key_path, "initial");
    let children = state.into_iter().flat_map(|(tree, state)| {
        tree.node(state).children.iter().map(move |child| (*child, tree.get(*child).name()))
    });
    let Some(found) = find(source.members, "initial") else {
        let first = declared_children(source).first().map_or("Init", |first| &first.key);
        let assignment = assignment(report, "initial", &quoted(first));
        let what = match source.key_path.as_str() {
            "" => "the state in which instances start",
            _ => "the child that is entered first",
        };
        let hint = format!("set {what}, for example {assignment}");
        report.error(source.key_span, &path, "missing key `initial`", Some(hint));
        return None;
    };
    let name = string(&found.item, &path, report)?;
    let child = children.clone().find(|(_, child)| *child == name);
    if child.is_none() && state.is_some() {
        let hint = report.suggestion(name, children.map(|(_, child)| child)).or_else(|| {
            name.contains('.')
                .then(|| "name a direct child, which has its own `initial`".to_owned())
        });
        report.error(
            found.item.span,
            &path,
            format!("unknown initial state {}", quoted(name)),
            hint,
        );
    }
    child.map(|(child, _)| child)
}

fn declared_children<'a>(source: &Source<'a>) -> &'a [Member] {
    find(source.members, "states").and_then(|found| found.item.value.members()).unwrap_or_default()
}

/// Checks the position of a state among parallel states and regions.
fn check_regions(id: StateId, node: &State, source: &Source<'_>, report: &mut Report) {
    let (message, hint) = if node.is_final && node.region == Some(id) {
        ("a region cannot be final".to_owned(), "give the region a final child")
    } else if !node.is_parallel {
        return;
    } else if node.region.is_some() {
        (
            "a parallel state cannot be inside another".to_owned(),
            "make its regions further regions of the outer state, or invoke it as a child machine",
        )
    } else if node.children.len() > MAX_REGIONS {
        (
            format!("too many regions: {} (limit {MAX_REGIONS})", node.children.len()),
            "for many similar parts, invoke children with `forEach`",
        )
    } else if find(source.members, "initial").is_some() {
        ("a parallel state cannot have `initial`".to_owned(), "remove it; all regions are entered")
    } else {
        return;
    };
    report.error(source.key_span, &source.key_path, message, Some(hint.to_owned()));
}

/// Returns the `type` of a state, if it has a valid one.
fn kind<'a>(source: &Source<'a>, is_parent: bool, report: &mut Report) -> Option<&'a str> {
    let found = find(source.members, "type")?;
    let path = join(&source.key_path, "type");
    let kind = string(&found.item, &path, report)?;
    let unsupported = || format!("unsupported state type {kind:?}");
    let (message, hint) = match (kind, is_parent) {
        ("final" | "atomic", false) | ("compound" | "parallel", true) => return Some(kind),
        ("final" | "atomic", true) => {
            (format!("a state of type {kind:?} cannot have child states"), "remove `type`".into())
        }
        ("compound" | "parallel", false) => {
            (format!("a {kind} state requires child states"), "declare them under `states`".into())
        }
        ("history", _) => {
            (unsupported(), "store the last child in the context, and return with `always`".into())
        }
        ("choice", _) => (unsupported(), "use a state with `always` transitions".into()),
        _ => {
            let hint = report.suggestion(kind, ["final", "atomic", "compound", "parallel"]);
            let hint =
                hint.unwrap_or_else(|| "use \"final\" for a final state, or omit `type`".into());
            (format!("unknown state type {}", quoted(kind)), hint)
        }
    };
    report.error(found.item.span, &path, message, Some(hint));
    None
}
