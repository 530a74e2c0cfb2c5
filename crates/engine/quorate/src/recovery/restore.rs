//! Creates a new cluster from a backup.

use std::io;
use std::path::Path;

use bytes::Bytes;
use quorate_raft::entry::{Entry, Payload};
use quorate_raft::level::Level;
use quorate_raft::snapshot::LevelTooNew;
use quorate_raft::types::{EntryId, NodeId};
use quorate_replica::request::CommandEnvelope;
use quorate_replica::state_machine::{Codec, MIN_FEATURE_LEVEL};
use quorate_wal::{
    BackupContents, BootstrapPlan, LogError, RealDisk, SnapshotFile, bootstrap_from_backup,
};

use super::new_cluster::{Destination, LastEntry, sole_voter};
use super::{Recovered, RecoveryError};
use crate::node::encode_decodable;

/// Options for [`restore`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The id of the new cluster's only member. Defaults to the lowest voter id in the backup.
    pub node: Option<NodeId>,
    /// The [`max_feature_level`](crate::StateMachine::max_feature_level) of the binary that will
    /// run the new cluster. A backup that needs a higher level is rejected. Defaults to 1.
    pub max_feature_level: u16,
    /// Whether to set log time back to this host's clock, if the backup's time is ahead of it.
    /// Defaults to false: log time then runs at half speed until the clocks have caught up.
    ///
    /// The state is restored unchanged, so the state machine must cope with times in it that are
    /// later than [`Context::timestamp_ms`](crate::Context::timestamp_ms). Deadlines are not
    /// adjusted: one that was computed from the wrong time fires late by the size of the clock
    /// error. Request ids still deduplicate, because they do not depend on log time.
    pub reset_time: bool,
}

impl Default for RestoreOptions {
    fn default() -> RestoreOptions {
        RestoreOptions { node: None, max_feature_level: MIN_FEATURE_LEVEL, reset_time: false }
    }
}

/// Creates a new cluster from the file `backup`, in the directory `into`, which must be empty or
/// absent.
///
/// Every checksum is verified while the data is copied. The members of the old cluster may later
/// join under their old ids, in any order.
///
/// # Errors
///
/// Returns [`RecoveryError::Backup`] if the file cannot be used. A failure never leaves an
/// incomplete `into` behind.
///
/// # Examples
///
/// ```
/// use quorate::Node;
/// use quorate::recovery::{RestoreOptions, restore};
///
/// # use quorate::testing::{Counter, TestCluster};
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = TestCluster::start(1, Counter::default).await?;
/// # let node = cluster.node(cluster.leader().await);
/// # let dir = tempfile::tempdir()?;
/// # let (backup, data_dir) = (dir.path().join("monday.backup"), dir.path().join("data"));
/// # node.propose(42).await?;
/// # std::fs::write(&backup, node.backup().await?.collect::<Result<Vec<_>, _>>()?.concat())?;
/// let restored = restore(backup, data_dir, &RestoreOptions::default())?;
/// let node = Node::builder(restored.directory)
///     .id(restored.node)
///     .cluster_token(restored.token)
///     .start(Counter::default())
///     .await?;
/// # node.ready().await?;
/// assert_eq!(node.read(Counter::value).await?, 42);
/// # node.stop().await?;
/// # Ok(())
/// # }
/// ```
pub fn restore(
    backup: impl AsRef<Path>,
    into: impl AsRef<Path>,
    options: &RestoreOptions,
) -> Result<Recovered, RecoveryError> {
    let max_level = Level::supported_with(options.max_feature_level);
    let backup = RealDisk::directory_of(backup.as_ref())
        .and_then(|(disk, name)| SnapshotFile::open_backup(&disk, &name, max_level))
        .map_err(RecoveryError::Backup)?;
    let contents = BackupContents {
        meta: backup.meta().clone(),
        state: &mut backup.reader(),
        files: &backup,
        log: &mut std::iter::empty(),
    };
    restore_parts::<()>(contents, None, &[], into, options)
}

/// Like [`restore`], from the parts of an [`export`](crate::Node::export) and the entries that
/// [`read_log`](crate::Node::read_log) has returned after it. The new node applies those entries
/// when it starts.
///
/// `last` is the last of the entries in `contents.log`, or `None` if there are none. They must be
/// consecutive, and follow the snapshot directly. `commands` are commands of the state machine that
/// the new cluster applies before any other.
///
/// # Errors
///
/// As [`restore`]. An error of `contents.log` or `contents.files` fails the restore too.
/// [`RestoreOptions::reset_time`] is refused if there are entries, because they must be applied at
/// their original times. Returns [`RecoveryError::InvalidCommand`] if one of `commands` does not
/// decode again, and [`RecoveryError::Backup`] if the entries have a gap or do not end with `last`.
#[doc(hidden)]
pub fn restore_parts<C: Codec>(
    contents: BackupContents<'_>,
    last: Option<&Entry>,
    commands: &[C],
    into: impl AsRef<Path>,
    options: &RestoreOptions,
) -> Result<Recovered, RecoveryError> {
    let meta = &contents.meta;
    LevelTooNew::check(meta.level, Level::supported_with(options.max_feature_level))
        .map_err(|error| RecoveryError::Backup(LogError::LevelTooNew(error)))?;
    if options.reset_time && last.is_some() {
        return Err(RecoveryError::TimeOfEntries);
    }
    let commands: Result<Vec<_>, _> = commands.iter().map(encode_decodable).collect();
    let commands = commands.map_err(RecoveryError::InvalidCommand)?;
    let Some(&first_voter) = meta.membership.voters.first() else {
        return Err(RecoveryError::Backup(inconsistent("its membership has no voter".to_owned())));
    };
    let destination = Destination::new(into.as_ref())?;
    destination.prepare()?;

    let node = options.node.unwrap_or(first_voter);
    let mut last = match last {
        Some(&Entry { id, timestamp_ms, uptime_ms, .. }) => {
            LastEntry { id, timestamp_ms, uptime_ms }
        }
        None => {
            LastEntry { id: meta.last, timestamp_ms: meta.timestamp_ms, uptime_ms: meta.uptime_ms }
        }
    };
    let (after, end) = (meta.last, last.id);
    let ahead_ms = last.ahead_ms();
    if options.reset_time {
        last.timestamp_ms -= ahead_ms;
    }
    // The addresses in the backup are dropped: they belong to the old nodes, which may still be
    // running.
    let membership = sole_voter(node, &meta.membership, meta.membership.highest_id());
    let (tombstone, mut plan) = destination.plan(node, last, membership)?;
    plan.first_entries = first_entries(&plan, &commands);

    let BackupContents { meta, state, files, log } = contents;
    let contents = BackupContents { meta, state, files, log: &mut consecutive(log, after, end) };
    let written = RealDisk::open(&destination.staging)
        .and_then(|disk| bootstrap_from_backup(contents, &disk, &plan));
    if let Err(source) = written {
        // If the cleanup fails too, the next attempt repeats it.
        let _ = destination.remove_staging();
        if matches!(source, LogError::Corrupt { .. }) {
            return Err(RecoveryError::Backup(source));
        }
        return Err(RecoveryError::Data { directory: destination.staging, source });
    }
    destination.commit()?;
    Ok(destination.into_recovered(tombstone, Some(plan.entry.id), ahead_ms))
}

/// Passes `log` on, but fails unless its entries lead from `previous` to `end` without a gap.
fn consecutive(
    mut log: impl Iterator<Item = io::Result<Vec<Entry>>>,
    mut previous: EntryId,
    end: EntryId,
) -> impl Iterator<Item = io::Result<Vec<Entry>>> {
    let fail = |reason| Some(Err(io::Error::other(inconsistent(reason))));
    std::iter::from_fn(move || {
        let batch = log.find(|batch| !batch.as_ref().is_ok_and(Vec::is_empty));
        for &Entry { id, .. } in batch.iter().flatten().flatten() {
            if id.index != previous.index.next() || id.term < previous.term {
                return fail(format!("entry {id} cannot follow entry {previous}"));
            }
            previous = id;
        }
        if batch.is_none() && previous != end {
            return fail(format!("its entries end with {previous} instead of {end}"));
        }
        batch
    })
}

fn inconsistent(reason: String) -> LogError {
    LogError::Corrupt { file: "the backup".to_owned(), offset: 0, reason }
}

/// Puts `commands` into entries. They get a new epoch, or their positions could be mistaken for
/// those of the entries that the old cluster has at the same indexes.
pub(super) fn first_entries(plan: &BootstrapPlan, commands: &[Bytes]) -> Vec<Entry> {
    if commands.is_empty() {
        return Vec::new();
    }
    // The id of the cluster is random.
    let epoch = xxhash_rust::xxh3::xxh3_64(&plan.owner.cluster.0);
    let payloads = commands.iter().map(|body| {
        let envelope = CommandEnvelope { body: body.clone(), ..CommandEnvelope::default() };
        Payload::Command(
            envelope.encode().expect("the envelope has no field that could be too long"),
        )
    });
    let payloads = std::iter::once(Payload::Noop { epoch }).chain(payloads);
    let Entry { id, timestamp_ms, uptime_ms, .. } = plan.entry;
    let entry = |(index, payload)| Entry {
        id: EntryId::new(id.term.0, index),
        timestamp_ms,
        uptime_ms,
        payload,
    };
    (id.index.0 + 1..).zip(payloads).map(entry).collect()
}
