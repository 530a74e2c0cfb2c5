//! Reads what a node must know about its data to take part in a [full-stop
//! upgrade](quorate_raft::upgrade).

use quorate_raft::entry::Payload;
use quorate_raft::level::Level;
use quorate_raft::stored::Stored;
use quorate_raft::types::{EntryId, Index};
use quorate_raft::upgrade::{Consent, Report, Upgrade};
use quorate_wal::disk::Disk;
use quorate_wal::{
    DataDir, DivergenceMark, Identity, Log, LogError, LogOptions, Owner, StateStorage,
};

/// Describes the directory of `owner`, whose baseline is below `level`. Changes nothing.
///
/// Fails as [`Identity::open_or_create`] and [`Log::open`] do.
pub fn survey<D: Disk + Clone>(
    dir: &DataDir<D>,
    owner: Owner,
    level: Level,
    storage: StateStorage,
) -> Result<Upgrade, LogError> {
    let (node, disk, dir) = (owner.node, dir.disk(), dir.overlay());
    let (identity, _) = Identity::open_or_create(&dir, owner, 0)?;
    let options =
        LogOptions { allow_damage: true, max_level: level, storage, ..identity.log_options() };
    let (log, stored) = Log::open(dir, options)?;

    let membership = stored.memberships.last().cloned().unwrap_or_default();
    // A leader begins its term with a no-op, and only a restore or a recovery with a membership. Such
    // a cluster opens paused, so an operator reviews it before anything depends on the replay.
    let begins_term =
        |first: &EntryId| first.index == membership.0 && first.term > stored.base.term;
    let is_restored = membership.1.members() == [node].into()
        && stored.term_starts.last().is_some_and(begins_term);
    let is_intact = !stored.hard_state.rolled_back
        && stored.snapshot_lost.is_none()
        && stored.damaged.is_empty()
        && DivergenceMark::read(disk)?.is_none();
    let inherited = if is_restored { membership.0 } else { stored.last.index };
    let report = is_intact.then(|| report(&log, &stored, inherited)).transpose()?;
    let report = report.map(|report| Report { is_voter: membership.1.is_voter(node), ..report });
    let consent = Consent { replay: is_restored, ..Consent::default() };
    Ok(Upgrade { node, level, report, membership, consent })
}

/// Describes an intact log, of which the earlier release may have applied the entries up to `through`.
fn report<D: Disk>(log: &Log<D>, stored: &Stored, through: Index) -> Result<Report, LogError> {
    let saved = stored.snapshot.as_ref().map(|meta| (meta.last.index, meta.level));
    let (checkpoint, checkpoint_level) = saved.unwrap_or_default();
    Ok(Report {
        checkpoint,
        checkpoint_level,
        saved_command: last_command(log, checkpoint)?,
        last_command: last_command(log, through)?.index,
        last: stored.last,
        is_voter: false,
    })
}

/// The last command up to `index`, or the base of the log if it has none.
fn last_command<D: Disk>(log: &Log<D>, mut index: Index) -> Result<EntryId, LogError> {
    while let Some(plan) = log.plan(index, index, 1) {
        let entries = plan.read(log.disk())?;
        if let Some(entry) = entries.iter().find(|it| matches!(it.payload, Payload::Command(_))) {
            return Ok(entry.id);
        }
        index = index.prev();
    }
    Ok(log.base())
}
