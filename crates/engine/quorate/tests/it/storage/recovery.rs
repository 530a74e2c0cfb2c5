//! The recovery of a cluster that has lost its quorum, interrupted after each step: a repeated call
//! has the same result as an uninterrupted one. `crates/engine/wal/tests/it/bootstrap.rs` tests a crash at
//! each single write.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use quorate::error::LogError;
use quorate::recovery::{Recovered, RecoveryError, RecoveryRefusal, Survey};
use quorate::{ClusterId, Index, Node, StartError, Term};
use quorate_raft::entry::HardState;
use quorate_raft::types::WriteNumber;
use quorate_wal::{DataDir, Log, LogOptions, RealDisk, WriteRequest};

use crate::support::{
    Words, applied_index, bounded, copy, n, new_cluster, shutdown, start_all, start_recovered,
    wait, words,
};

/// The state of the directories after each step of a recovery, in order.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Step {
    /// The new directory is incomplete: the file NODE is missing.
    HalfWritten,
    /// The recovery has written the complete data directory of the new cluster, under a temporary
    /// name.
    Written,
    /// One of the two surviving data directories has the file TOMBSTONE, which prevents a node from
    /// starting on that directory.
    MarkedOne,
    /// Both surviving data directories have the file TOMBSTONE, which prevents a node from starting
    /// on them.
    MarkedAll,
    /// The recovery has renamed the data directory of the new cluster from its temporary name to
    /// its final name.
    Named,
}

/// Runs a cluster of four nodes, then stops it. Returns copies of two data directories, which are too
/// few for a quorum.
async fn survivors(dir: &Path) -> Vec<PathBuf> {
    let mut cluster = new_cluster(4);
    let nodes = start_all(&mut cluster).await;
    for number in 0..10 {
        bounded(nodes[0].propose(format!("word {number}"))).await.expect("a quorum is running");
    }
    let all = applied_index(&nodes[0]).await;
    for node in &nodes {
        wait(node, |status| status.persisted_index >= Index(all)).await;
    }
    for node in nodes {
        shutdown(&node).await;
    }
    let copied = |id| {
        let to = dir.join(format!("{id}"));
        copy(&cluster.data_dir(id), &to);
        to
    };
    vec![copied(n(1)), copied(n(2))]
}

/// Collects the contents of all files under `dir`, except the marker file TOMBSTONE.
fn contents(dir: &Path, found: &mut BTreeMap<PathBuf, Vec<u8>>) {
    for path in fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path())
    {
        if path.is_dir() {
            contents(&path, found);
        } else if !path.ends_with(TOMBSTONE) {
            found.insert(path.clone(), fs::read(&path).expect("a file"));
        }
    }
}

/// Undoes the last steps of a complete recovery, as if it had been interrupted after step `to`.
fn undo_until(to: Step, old: &[PathBuf], into: &Path, staging: &Path) {
    if to < Step::Named {
        fs::rename(into, staging).expect("it has its name");
    }
    for (directory, marked) in old.iter().zip([Step::MarkedOne, Step::MarkedAll]) {
        if to < marked {
            fs::remove_file(directory.join(TOMBSTONE)).expect("it is marked");
        }
    }
    if to < Step::Written {
        fs::rename(staging.join("NODE"), staging.join("NODE.tmp")).expect("it has an owner");
    }
}

fn recover(old: &[PathBuf], into: &Path, give_up: ClusterId) -> Result<Recovered, RecoveryError> {
    Survey::open(old, 2).recover(into, give_up)
}

/// Checks that the new cluster holds all acknowledged writes of the old cluster, and accepts new
/// writes.
async fn serves(recovered: &Recovered) {
    let node = start_recovered(recovered, Words::default()).await;
    assert_eq!(bounded(node.propose("after".into())).await, Ok(11));
    let words = words(&node).await;
    assert_eq!(words[..2], ["word 0", "word 1"]);
    shutdown(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_recovery_completes_when_repeated() {
    let origin = tempfile::tempdir().expect("a directory");
    let directories = survivors(origin.path()).await;
    for step in [Step::HalfWritten, Step::Written, Step::MarkedOne, Step::MarkedAll, Step::Named] {
        let dir = tempfile::tempdir().expect("a directory");
        let old = ["n1", "n2"].map(|name| dir.path().join(name));
        for (from, to) in directories.iter().zip(&old) {
            copy(from, to);
        }
        let (into, staging) = (dir.path().join("new"), dir.path().join("new.unfinished"));
        let mut before = BTreeMap::new();
        old.iter().for_each(|directory| contents(directory, &mut before));
        let give_up = Survey::open(&old, 2).best().expect("both are intact").cluster;
        let first = recover(&old, &into, give_up).expect("no quorum is left");
        undo_until(step, &old, &into, &staging);

        // A recovery creates a new cluster, and marks the old data directories as given up. Once a
        // directory is marked, a node refuses to start on it. A second recovery into another
        // destination is refused too.
        let is_decided = step >= Step::MarkedOne;
        if is_decided {
            let refused = Node::builder(&old[0]).peers((1..=4).map(|id| (n(id), "127.0.0.1:0")));
            let refused = refused.start(Words::default()).await.map(drop);
            assert!(
                matches!(
                    refused,
                    Err(StartError::Data { source: LogError::Tombstoned { .. }, .. })
                ),
                "{step:?}: {refused:?}"
            );
            let elsewhere = recover(&old, &dir.path().join("other"), give_up);
            assert!(
                matches!(elsewhere, Err(RecoveryError::InvalidDestination { .. })),
                "{step:?}: {elsewhere:?}"
            );
        }
        let again =
            recover(&old, &into, give_up).unwrap_or_else(|error| panic!("{step:?}: {error}"));
        assert_eq!(again.cluster == first.cluster, is_decided, "{step:?}");
        assert_eq!(again.token == first.token, is_decided, "{step:?}");
        assert!(into.is_dir() && !staging.exists(), "{step:?}: the new directory has its name");
        for (directory, survivor) in old.iter().zip(Survey::open(&old, 2).survivors()) {
            let found = survivor.data.as_ref().expect("it can be read");
            let mark = found.tombstone.as_ref().map(|mark| mark.cluster);
            assert_eq!(mark, Some(again.cluster), "{step:?}: {} is marked", directory.display());
        }
        let mut after = BTreeMap::new();
        old.iter().for_each(|directory| contents(directory, &mut after));
        assert!(before == after, "{step:?}: the old directories hold what they held");
        let third = recover(&old, &into, give_up).expect("it is done");
        assert_eq!((third.cluster, &third.token), (again.cluster, &again.token), "{step:?}");
        serves(&again).await;
    }
}

/// If a recovery crashes before it has written a tombstone, the nodes of the old cluster can still
/// start.
#[tokio::test(flavor = "multi_thread")]
async fn recovery_can_be_abandoned_before_the_first_tombstone() {
    let origin = tempfile::tempdir().expect("a directory");
    let old = survivors(origin.path()).await;
    let (into, staging) = (origin.path().join("new"), origin.path().join("new.unfinished"));
    let give_up = Survey::open(&old, 2).best().expect("both are intact").cluster;
    recover(&old, &into, give_up).expect("no quorum is left");
    undo_until(Step::Written, &old, &into, &staging);
    let node = Node::builder(&old[0]).peers((1..=4).map(|id| (n(id), "127.0.0.1:0")));
    let node = node.start(Words::default()).await.expect("it is a node of the old cluster still");
    shutdown(&node).await;
    // A recovery does not remove its temporary directory if the directory holds unknown files.
    fs::write(staging.join("notes"), "mine").expect("a file");
    let refused = recover(&old, &into, give_up).map(drop);
    assert!(matches!(refused, Err(RecoveryError::InvalidDestination { .. })), "{refused:?}");
    assert!(staging.join("NODE").exists() && staging.join("notes").exists(), "nothing was removed");
}

/// Regression test: a hostile member had raised the term to the limit of 2^62. The recovered
/// cluster began one term later, so its log could not be read.
#[tokio::test(flavor = "multi_thread")]
async fn recovered_term_follows_the_last_entry() {
    let origin = tempfile::tempdir().expect("a directory");
    let old = survivors(origin.path()).await;
    let give_up = Survey::open(&old, 2).best().expect("both are intact").cluster;
    let last = Survey::open(&old, 2).best().expect("both are intact").last();
    for directory in &old {
        let dir = DataDir::open(RealDisk::open(directory).expect("the directory exists"))
            .expect("the node is stopped");
        let (mut log, _) =
            Log::open(dir, LogOptions::new(give_up, None)).expect("the node was stopped cleanly");
        let hard_state = Some(HardState { term: Term(1 << 62), vote: None, rolled_back: false });
        let content = WriteRequest {
            number: WriteNumber(1),
            hard_state,
            install: None,
            repaired: &[],
            entries: &[],
        };
        log.write(&[content]).expect("the disk has space");
        log.sync().expect("the disk has space");
    }
    let recovered = recover(&old, &origin.path().join("new"), give_up).expect("no quorum is left");
    assert_eq!(recovered.last.unwrap().term, last.term.next());
    serves(&recovered).await;
}

/// The file that a recovery writes into each surviving data directory of the old cluster. A node
/// refuses to start on a directory with this file.
const TOMBSTONE: &str = "TOMBSTONE";

#[test]
fn recovery_without_directories_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let result = recover(&[], &dir.path().join("new"), ClusterId([1; 16]));
    assert!(
        matches!(result, Err(RecoveryError::Refused(RecoveryRefusal::NoDirectories))),
        "{result:?}"
    );
}
