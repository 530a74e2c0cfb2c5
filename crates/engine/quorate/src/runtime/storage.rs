//! Opens a node's data directory at startup.

use quorate_persist::upgrade::survey;
use quorate_persist::{SnapshotDir, state};
use quorate_raft::bootstrap::{Bootstrap, BootstrapConfig};
use quorate_raft::entry::HardState;
use quorate_raft::level::{Level, LevelTooNew};
use quorate_raft::stored::Stored;
use quorate_raft::types::Index;
use quorate_raft::upgrade::Upgrade;
use quorate_replica::apply::Applier;
use quorate_replica::input::Input;
use quorate_replica::state_machine::{Digest, StateMachine};
use quorate_wal::{
    DataDir, DivergenceMark, Identity, Log, LogError, LogOptions, NodeRecord, Owner, RealDisk,
    StateStorage,
};

use super::appeal::Appeal;
use super::identify::{Identified, Levels};
use super::maintenance;
use super::state_dir::RealStateDir;
use crate::builder::{InitPolicy, NodeOptions};
use crate::config::Config;
use crate::error::StartError;
use crate::net::identity::{IdentityStore, random_u128, token_hash};

/// A locked data directory.
pub(super) enum Storage {
    /// The node has no cluster yet, and therefore no log.
    Empty(DataDir<RealDisk>, NodeRecord),
    /// The data is of an earlier level, and must not change yet.
    Outdated(DataDir<RealDisk>, NodeRecord, Box<Upgrade>),
    Open(Box<Log<RealDisk>>),
}

/// What a node finds in its data directory.
pub(super) struct Opened {
    pub(super) disk: RealDisk,
    pub(super) storage: Storage,
    pub(super) state: StateStorage,
    pub(super) stored: Stored,
    pub(super) bootstrap: Bootstrap,
    pub(super) incarnation: u128,
}

/// Opens the data directory, the state machine's storage, and the log if the cluster is known. This
/// blocks the node's own thread, on which nothing else is running yet.
pub(super) fn open<S: StateMachine>(
    options: &NodeOptions,
    applier: &mut Applier<S>,
    identified: &Identified,
    Levels { max: max_level, baseline: level }: Levels,
    identities: &IdentityStore,
) -> Result<Opened, StartError> {
    let node = identified.id;
    let token = token_hash(&options.cluster_token);
    let random_u128 = || random_u128().map_err(StartError::system("get random bytes"));
    let new_incarnation = random_u128()?;
    let random = random_u128()?;
    let mut open = || -> Result<Opened, LogError> {
        let disk = RealDisk::open(&options.data_dir)?;
        let dir = DataDir::open(disk.clone())?;
        let record = NodeRecord::open_or_create(&dir, node, new_incarnation)?;
        let stored_level = record.cluster.as_ref().map(|cluster| cluster.baseline.level);
        LevelTooNew::check(stored_level.unwrap_or_default(), level)
            .map_err(LogError::LevelTooNew)?;
        let state = RealStateDir(options.data_dir.clone())
            .open(applier, options.config.max_unsaved_bytes)?;
        let cluster = match &record.cluster {
            // Only a founder that could form a cluster again needs the token. Any other node may have
            // joined with its certificate alone.
            Some(cluster)
                if identified.is_listed
                    && cluster.is_founder(node, record.incarnation)
                    && !cluster.id.has_token(token) =>
            {
                return Err(LogError::TokenMismatch { found: cluster.id });
            }
            Some(cluster) if cluster.baseline.level != level => {
                let upgrade =
                    Box::new(survey(&dir, Owner { cluster: cluster.id, node }, level, state)?);
                let bootstrap = Bootstrap::member(cluster.clone());
                let stored = Stored::from_entries(HardState::default(), Vec::new());
                let incarnation = record.incarnation;
                let storage = Storage::Outdated(dir, record, upgrade);
                return Ok(Opened { disk, storage, state, stored, bootstrap, incarnation });
            }
            Some(cluster) => cluster.id,
            None => {
                let members = identified.initial.keys().copied().collect();
                let incarnation = record.incarnation;
                let mut bootstrap = Bootstrap::new(BootstrapConfig {
                    node,
                    incarnation,
                    token,
                    members,
                    random,
                    level,
                });
                if matches!(
                    options.init_policy(identified.is_listed),
                    InitPolicy::Implicit | InitPolicy::AtStart
                ) {
                    bootstrap.request_init();
                }
                let Some(cluster) = bootstrap.decision() else {
                    let stored = Stored::from_entries(HardState::default(), Vec::new());
                    let storage = Storage::Empty(dir, record);
                    return Ok(Opened { disk, storage, state, stored, bootstrap, incarnation });
                };
                record.bootstrap(&dir, cluster)?;
                cluster.id
            }
        };
        let (log, stored, identity) = open_log(
            dir,
            Owner { cluster, node },
            new_incarnation,
            &options.config,
            max_level,
            state,
        )?;
        let bootstrap = Bootstrap::member(identity.cluster().clone());
        let incarnation = identity.incarnation();
        identities.attach(identity, stored.hard_state.rolled_back);
        Ok(Opened {
            disk,
            storage: Storage::Open(Box::new(log)),
            state,
            stored,
            bootstrap,
            incarnation,
        })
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
    storage: StateStorage,
) -> Result<(Log<RealDisk>, Stored, Identity<RealDisk>), LogError> {
    let (identity, _) = Identity::open_or_create(&dir, owner, new_incarnation)?;
    let options = LogOptions {
        segment_bytes: config.segment_bytes,
        max_window_bytes: config.max_window_bytes,
        allow_damage: true,
        max_level,
        storage,
        ..identity.log_options()
    };
    let (log, stored) = Log::open(dir, options)?;
    for note in log.warnings() {
        tracing::warn!("damage: {note}");
    }
    Ok((log, stored, identity))
}

/// What the event loop must know about the state from which it starts.
#[derive(Default)]
pub(super) struct Loaded {
    /// The first input for the replica.
    pub(super) input: Option<Input>,
    pub(super) appeal: Option<Appeal>,
}

/// Brings the state machine to the state with which the log continues.
pub(super) fn load<S: StateMachine>(
    applier: &mut Applier<S>,
    snapshots: &SnapshotDir<RealDisk>,
    state_dir: &RealStateDir,
    storage: StateStorage,
    stored: &Stored,
    maintenance: &maintenance::Shared,
) -> Result<Loaded, LogError> {
    let input = state::load(applier, snapshots, state_dir, storage, stored)?;
    if applier.is_on_disk() && input.is_none() && applier.applied().index > Index(0) {
        tracing::info!(last = %applier.applied(), "restored the state from a snapshot");
    }
    let outvoted = check_divergence(applier, &snapshots.disk, stored)?;
    *maintenance.outvoted_at() = outvoted.map(|mark| mark.index);
    if let Some(Input::CheckpointTaken { name }) = &input {
        maintenance.set_checkpoint(name.last);
    }
    Ok(Loaded { input, appeal: outvoted.map(Appeal::new) })
}

/// Returns the mark of a node that was outvoted, unless applying its log again cannot clear it.
fn check_divergence<S: StateMachine>(
    applier: &Applier<S>,
    disk: &RealDisk,
    stored: &Stored,
) -> Result<Option<DivergenceMark>, LogError> {
    let Some(mark @ DivergenceMark { index, version, .. }) = DivergenceMark::read(disk)? else {
        return Ok(None);
    };
    let saved = stored.snapshot.as_ref().filter(|_| stored.snapshot_lost.is_none());
    let digest = applier.is_valid().then(|| applier.state().digest()).flatten();
    let is_comparable =
        matches!(digest, Some(Digest::State { version: own, .. }) if u64::from(own) == version);
    // A snapshot may have saved the wrong state, and only a later digest of the state can clear it.
    // With `Digest::Replies`, equal replies would not show that the state is right again.
    let is_of_replies = u32::try_from(version).is_err();
    if is_of_replies || saved.is_some_and(|meta| meta.last.index >= index || !is_comparable) {
        return Err(LogError::Diverged);
    }
    tracing::warn!(%index, "this node had diverged: it stops again unless it now agrees with the quorum");
    Ok(Some(mark))
}
