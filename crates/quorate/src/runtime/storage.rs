//! Opens a node's data directory at startup.

use std::collections::BTreeSet;

use quorate_raft::bootstrap::{Bootstrap, BootstrapConfig};
use quorate_raft::entry::HardState;
use quorate_raft::level::Level;
use quorate_raft::snapshot::SnapshotId;
use quorate_raft::stored::Stored;
use quorate_raft::types::NodeId;
use quorate_replica::apply::Applier;
use quorate_replica::state_machine::StateMachine;
use quorate_wal::{
    DataDir, Identity, Log, LogError, LogOptions, NodeRecord, Owner, RealDisk, SnapshotFile,
    SnapshotOptions,
};

use crate::builder::NodeOptions;
use crate::config::Config;
use crate::error::{StartError, classify_restore_error};
use crate::net::identity::{IdentityStore, random_u128, token_hash};

/// A locked data directory.
pub(super) enum Storage {
    /// The node has no cluster yet, and therefore no log.
    Empty(DataDir<RealDisk>, NodeRecord),
    Open(Box<Log<RealDisk>>),
}

/// When a node with an empty data directory may form a new cluster.
#[derive(Copy, Clone, PartialEq, Eq)]
pub(super) enum Forming {
    /// The node listens on a random port, so no existing cluster can be trying to reach it.
    Immediately,
    AfterDelay,
}

/// What a node finds in its data directory.
pub(super) struct Opened {
    pub(super) disk: RealDisk,
    pub(super) storage: Storage,
    pub(super) stored: Stored,
    pub(super) bootstrap: Bootstrap,
    pub(super) incarnation: u128,
}

/// Opens the data directory, and its log if the cluster is known. This blocks the node's own
/// thread, on which nothing else is running yet.
pub(super) fn open(
    options: &NodeOptions,
    members: BTreeSet<NodeId>,
    forming: Forming,
    max_level: Level,
    identities: &IdentityStore,
) -> Result<Opened, StartError> {
    let (node, token) = (options.id, token_hash(&options.cluster_token));
    let random_u128 = || random_u128().map_err(StartError::system("get random bytes"));
    let (new_incarnation, random) = (random_u128()?, random_u128()?);
    let open = || -> Result<Opened, LogError> {
        let disk = RealDisk::open(&options.data_dir)?;
        let dir = DataDir::open(disk.clone())?;
        let record = NodeRecord::open_or_create(&dir, node, new_incarnation)?;
        let cluster = match (options.join, &record.cluster) {
            (Some(cluster), _) => cluster,
            (None, Some(cluster)) if cluster.id.has_token(token) => cluster.id,
            (None, Some(cluster)) => return Err(LogError::TokenMismatch { found: cluster.id }),
            (None, None) => {
                let incarnation = record.incarnation;
                let mut bootstrap =
                    Bootstrap::new(BootstrapConfig { node, incarnation, token, members, random });
                if forming == Forming::Immediately {
                    bootstrap.allow_forming();
                }
                let Some(cluster) = bootstrap.decision() else {
                    let stored = Stored::from_entries(HardState::default(), Vec::new());
                    let storage = Storage::Empty(dir, record);
                    return Ok(Opened { disk, storage, stored, bootstrap, incarnation });
                };
                record.bootstrap(&dir, cluster)?;
                cluster.id
            }
        };
        let (log, stored, identity) =
            open_log(dir, Owner { cluster, node }, new_incarnation, &options.config, max_level)?;
        let (bootstrap, incarnation) =
            (Bootstrap::member(identity.cluster().clone()), identity.incarnation());
        identities.attach(identity, stored.hard_state.rolled_back);
        Ok(Opened { disk, storage: Storage::Open(Box::new(log)), stored, bootstrap, incarnation })
    };
    open().map_err(|source| StartError::Data { directory: options.data_dir.clone(), source })
}

/// Opens or creates the log of a node whose cluster is known.
pub(super) fn open_log(
    dir: DataDir<RealDisk>,
    owner: Owner,
    new_incarnation: u128,
    config: &Config,
    max_level: Level,
) -> Result<(Log<RealDisk>, Stored, Identity<RealDisk>), LogError> {
    let (identity, _) = Identity::open_or_create(&dir, owner, new_incarnation)?;
    let options = LogOptions {
        segment_bytes: config.segment_bytes,
        max_window_bytes: config.max_window_bytes,
        allow_damage: true,
        max_level,
        ..identity.log_options()
    };
    let (log, stored) = Log::open(dir, options)?;
    for note in log.warnings() {
        tracing::warn!("damage: {note}");
    }
    Ok((log, stored, identity))
}

/// Restores the latest snapshot, if there is one.
pub(super) fn restore_latest<S: StateMachine>(
    applier: &mut Applier<S>,
    disk: &RealDisk,
    options: &SnapshotOptions,
) -> Result<Option<SnapshotId>, LogError> {
    let Some(file) = SnapshotFile::newest(disk, options)? else { return Ok(None) };
    let (name, meta) = (file.name(), file.meta().clone());
    applier
        .restore(&meta, &mut file.into_reader())
        .map_err(|error| classify_restore_error(meta.last, &error))?;
    Ok(Some(name))
}
