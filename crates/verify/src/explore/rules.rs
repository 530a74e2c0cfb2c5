//! The safety rules for the whole cluster, checked in every state (thesis figure 3.2). `local.rs` checks the invariants of a single node.

use quorate_raft::types::NodeId;

use crate::explore::state::State;
use crate::explore::tables::Parts;
use quorate_sim::check::Violation;
use quorate_sim::check::members::is_quorum;

/// A step of a node, and its result.
#[derive(Copy, Clone)]
pub(super) struct Moved {
    /// The position of the node (its id minus one).
    pub node: usize,
    /// The id of the node's state before the step.
    pub from: u32,
    /// Whether the node became leader in this step.
    pub elected: bool,
    /// If the node committed entries as the leader in this step: the set of members in which it counted the quorum.
    pub decided: Option<u16>,
    /// Whether the members of the cluster may change.
    pub members_change: bool,
}

/// Checks the cluster after a step of one node, and records that node's new commits or election win.
///
/// # Errors
/// The first rule that is broken.
pub(super) fn check(parts: &Parts, state: &mut State, moved: Moved) -> Result<(), Violation> {
    if moved.elected {
        check_elected(parts, state, moved)?;
    }
    check_logs(parts, state, moved.node)?;
    check_kept(parts, state, moved)?;
    note_committed(parts, state, moved.node)?;
    check_durable(parts, state, moved)
}

/// Checks that a snapshot covers a prefix of the committed entries. So snapshots at equal indices hold equal states.
pub(super) fn check_snapshot(
    parts: &Parts,
    state: &State,
    node: usize,
    covered: u16,
) -> Result<(), Violation> {
    let (own, all) = (parts.list(covered), parts.list(state.committed));
    if all.starts_with(own) {
        return Ok(());
    }
    let what = format!("n{} covers {}, {} is committed", node + 1, ids(parts, own), ids(parts, all));
    Err(Violation::safety("a snapshot covers only what is committed", what))
}

/// Checks a newly elected leader. No other node may have led the same term (election safety). The leader's log must contain all entries that were
/// committed earlier (leader completeness).
fn check_elected(parts: &Parts, state: &mut State, moved: Moved) -> Result<(), Violation> {
    let node = moved.node;
    let facts = parts.facts(state.nodes[node]);
    let id = u8::try_from(node + 1).expect("there are few nodes");
    let leader = &mut state.leaders[usize::from(facts.term) - 1];
    if *leader != 0 && *leader != id {
        let what = format!("n{leader} and n{id} lead term {}", facts.term);
        return Err(Violation::safety("one leader in a term", what));
    }
    *leader = id;
    if moved.members_change {
        check_voters(parts, state, node)?;
    }
    let committed = parts.list(state.committed);
    // Check leader completeness only if the new leader's term is at least that of the last committed entry. A node that wins an
    // older term late may lack entries that were committed in newer terms.
    let newest = committed.last().map_or(0, |entry| parts.entry(*entry).id.term.0);
    if newest <= u64::from(facts.term) && !parts.list(facts.log).starts_with(committed) {
        let what = format!("n{id} leads term {} without {}", facts.term, ids(parts, committed));
        return Err(Violation::safety("a leader holds all that was committed before", what));
    }
    Ok(())
}

/// Checks that a quorum of the new leader's membership has voted for it. A voter that is already in a later term no longer stores
/// its earlier vote, so the check assumes that it voted for the leader.
fn check_voters(parts: &Parts, state: &State, node: usize) -> Result<(), Violation> {
    let facts = parts.facts(state.nodes[node]);
    let own = u8::try_from(node + 1).expect("there are few nodes");
    let voted = |voter: NodeId| {
        let (term, vote) = parts.facts(state.nodes[place(voter)]).disk_vote;
        term > facts.term || (term == facts.term && vote == Some(own))
    };
    let members = parts.members(facts.members);
    if is_quorum(members, voted) {
        return Ok(());
    }
    let what = format!("n{own} leads term {} without the votes of a quorum of {members:?}", facts.term);
    Err(Violation::safety("a leader is elected by a quorum of the members in force", what))
}

/// Checks log matching, on disk and in memory: if two logs contain the same entry id, they must be identical up to that entry.
fn check_logs(parts: &Parts, state: &State, changed: usize) -> Result<(), Violation> {
    let facts = parts.facts(state.nodes[changed]);
    for (place, local) in state.nodes.iter().enumerate() {
        let other = parts.facts(*local);
        for (a, b) in [(facts.log, other.log), (facts.disk, other.disk), (facts.log, other.disk)] {
            if a == b || matching(parts, parts.list(a), parts.list(b)) {
                continue;
            }
            let (a, b) = (ids(parts, parts.list(a)), ids(parts, parts.list(b)));
            let what = format!("n{} holds {a}, n{} holds {b}", changed + 1, place + 1);
            return Err(Violation::safety("logs with one entry in common are equal up to it", what));
        }
    }
    Ok(())
}

fn matching(parts: &Parts, a: &[u16], b: &[u16]) -> bool {
    let common = a.iter().zip(b).rposition(|(a, b)| parts.entry(*a).id == parts.entry(*b).id);
    common.is_none_or(|last| a[..=last] == b[..=last])
}

/// Checks that a node's step has removed no committed entry from its disk.
fn check_kept(parts: &Parts, state: &State, moved: Moved) -> Result<(), Violation> {
    let (before, after) = (parts.facts(moved.from).disk, parts.facts(state.nodes[moved.node]).disk);
    if before == after {
        return Ok(());
    }
    let committed = parts.list(state.committed);
    let held = |disk: u16| parts.list(disk).iter().zip(committed).take_while(|(a, b)| a == b).count();
    if held(after) >= held(before) {
        return Ok(());
    }
    let what = format!("n{} held {} of {}", moved.node + 1, held(before), ids(parts, committed));
    Err(Violation::safety("what is committed is never lost from a disk", what))
}

/// Records a node's committed entries, and checks that no node has committed a different entry at the same index (state machine safety).
fn note_committed(parts: &Parts, state: &mut State, changed: usize) -> Result<(), Violation> {
    let number = parts.facts(state.nodes[changed]).committed;
    if number == state.committed {
        return Ok(());
    }
    let (own, all) = (parts.list(number), parts.list(state.committed));
    if own.starts_with(all) {
        state.committed = number;
    } else if !all.starts_with(own) {
        let what = format!("n{} committed {}, others {}", changed + 1, ids(parts, own), ids(parts, all));
        return Err(Violation::safety("one committed entry at an index", what));
    }
    Ok(())
}

/// Checks that committed entries are on the disks of a quorum. If the membership may change, this is checked only at the commit, with
/// the leader's membership; afterwards leader completeness protects the entries.
fn check_durable(parts: &Parts, state: &State, moved: Moved) -> Result<(), Violation> {
    let committed = parts.list(state.committed);
    let holds = |local: u32, list: &[u16]| parts.list(parts.facts(local).disk).starts_with(list);
    if !moved.members_change {
        let copies = state.nodes.iter().filter(|local| holds(**local, committed)).count();
        if copies * 2 > state.nodes.len() {
            return Ok(());
        }
        let what = format!("{} is committed and on {copies} disks", ids(parts, committed));
        return Err(Violation::safety("what is committed is durable on a quorum", what));
    }
    let Some(decided) = moved.decided else { return Ok(()) };
    let own = parts.list(parts.facts(state.nodes[moved.node]).committed);
    let members = parts.members(decided);
    if is_quorum(members, |voter| holds(state.nodes[place(voter)], own)) {
        return Ok(());
    }
    let what = format!("n{} committed {} without a quorum of {members:?}", moved.node + 1, ids(parts, own));
    Err(Violation::safety("what is committed is durable on a quorum of the members in force", what))
}

fn place(node: NodeId) -> usize {
    usize::try_from(node.get() - 1).expect("ids are small here")
}

fn ids(parts: &Parts, list: &[u16]) -> String {
    let ids: Vec<String> = list.iter().map(|entry| parts.entry(*entry).id.to_string()).collect();
    format!("[{}]", ids.join(" "))
}
