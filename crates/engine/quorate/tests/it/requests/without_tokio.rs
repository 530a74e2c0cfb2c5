//! Every public call works on a thread without a Tokio runtime, with state in memory, with extreme
//! arguments, and after the node has stopped.

use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, SystemTime};
use std::{fs, future};

use quorate::error::{BackupError, CompactError, StatusError};
use quorate::group::GroupCommand;
use quorate::internal::{MAX_METADATA_BYTES, NodeIdentity};
use quorate::recovery::{RestoreOptions, Survey, restore};
use quorate::status::MetricsRegistry;
use quorate::{Bytes, Index, NewMember, Node, PrincipalId, Proposal, RequestId};

use crate::support::{BOUND, Cluster, Words, elect_quickly, n, new_cluster};

struct Signal(mpsc::Sender<()>);

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        let _ = self.0.send(());
    }
}

#[track_caller]
fn block_on<T>(future: impl Future<Output = T>) -> T {
    let (sender, wakes) = mpsc::channel();
    let waker = Waker::from(Arc::new(Signal(sender)));
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        wakes.recv_timeout(BOUND).expect("the call makes progress");
    }
}

/// Makes the calls that succeed exactly if the node is running.
fn call_with_good_input(node: &Node<Words>, is_running: bool) {
    macro_rules! check {
        ($call:expr) => {
            let error = block_on($call).err();
            assert_eq!(error.is_none(), is_running, "{}: {error:?}", stringify!($call));
        };
    }
    let word = || "word".to_owned();
    let key = RequestId::Key("key".into());
    let mut proposal = Proposal::new(word())
        .with_request_id(key.clone())
        .with_timeout(Duration::MAX)
        .with_age(Duration::ZERO)
        .with_actor("")
        .with_trace("no traceparent")
        .explained();
    proposal.baggage = Some("no baggage".to_owned());
    let command = GroupCommand::new(&word(), None).expect("it is valid");
    assert!(command.bytes() > 0);
    check!(node.propose(word()));
    check!(node.propose_with(proposal));
    check!(async { node.submit(Proposal::new(word()))?.await });
    check!(async { node.submit_group(Proposal::new(vec![command]))?.await });
    check!(node.open_session(1));
    check!(node.open_session_for(u128::MAX, PrincipalId::default()));
    let has_reply = |id| block_on(node.has_reply(id)).ok();
    assert_eq!(has_reply(key), is_running.then_some(true));
    assert_eq!(has_reply(RequestId::Key("unused".into())), is_running.then_some(false));
    check!(node.read(|_| ()));
    check!(node.read_with_time(|_, _| ()));
    check!(node.read_stale(|_| ()));
    check!(node.with_inline_reads().read(|_| ()));
    check!(node.peek(|_| ()));
    check!(node.read_at_least(Index(0), |_| ()));
    check!(node.wait_for(|_| Some(())));
    check!(node.while_leader(future::ready));
    for from in [0, 1, u64::MAX] {
        block_on(node.retain_log(Some(Index(from))));
        check!(node.read_log(Index(from), 0));
        check!(node.read_log(Index(from), usize::MAX));
    }
    check!(node.snapshot());
    check!(node.raise_feature_level(2));
    check!(node.backup());
    check!(node.verify_storage());
    check!(node.quiesce(false));
    assert_eq!(node.upgrade_wait(), None);
    assert_eq!(block_on(node.upgrade_begun()), Ok(()));
    assert_eq!(block_on(node.allow_upgrade(Vec::new(), true)), Ok(()));
    check!(node.confirm_time(SystemTime::now()));
    check!(node.transfer_leadership_to(node.id()));
    check!(async {
        let member = NewMember::learner("127.0.0.1:1").with_id(n(7));
        node.remove_member(node.add_member(member).await?).await
    });
}

fn call_with_bad_input(node: &Node<Words>) {
    let long = || "x".repeat(2 << 20);
    let word = || Proposal::new("word".to_owned());
    let no_sequence = RequestId::Session { session: 1, sequence: 0, acknowledged: u64::MAX };
    for proposal in [
        Proposal::new(long()),
        word().in_term(quorate::Term(0)),
        word().with_actor(long()),
        word().with_trace(long()),
        word().with_request_id(RequestId::Key(long().into())),
        word().with_request_id(no_sequence),
    ] {
        assert!(block_on(node.propose_with(proposal)).is_err());
    }
    assert!(matches!(block_on(node.export()), Err(BackupError::NoFiles)));
    assert_eq!(block_on(node.compact_storage()), Err(CompactError::Unsupported));
    assert!(node.set_metadata(vec![0; MAX_METADATA_BYTES + 1].into()).is_err());
    assert!(block_on(node.init_cluster()).is_err());
    assert!(block_on(node.transfer_leadership()).is_err());
    assert!(block_on(node.add_member(NewMember::voter(long()))).is_err());
    assert!(block_on(node.add_member(NewMember::voter("host:1").replacing(n(9)))).is_err());
    assert!(block_on(node.promote_member(n(9))).is_err());
    assert!(block_on(node.demote_member(n(9))).is_err());
    assert!(block_on(node.confirm_time(SystemTime::UNIX_EPOCH - BOUND)).is_err());
}

/// Makes the calls that succeed even after the node has stopped.
fn call_status(node: &Node<Words>) {
    assert!(node.has_recovered() && node.cluster_id().is_some());
    assert_eq!(node.members()[0].node, node.inspect(|status| status.node));
    assert_eq!(block_on(node.wait(|_| true)).expect("it holds").node, node.status().node);
    for timeout in [Duration::ZERO, Duration::MAX] {
        assert!(block_on(node.cluster_status(timeout))[0].status.is_ok());
    }
    assert!(node.metrics().log_written_bytes > 0 && node.traces().is_empty());
    assert_eq!(node.key_delay(PrincipalId::default()), None);
    assert_eq!(node.set_metadata(Bytes::new()), Ok(()));
    node.register_metrics(&mut MetricsRegistry::default());
    assert!(!node.metrics_text().is_empty());
    block_on(node.resign());
}

#[test]
fn no_call_panics_on_a_running_or_a_stopped_node() {
    let mut cluster = new_cluster(1);
    elect_quickly(cluster.config_mut());
    let builder = cluster.builder(n(1)).unwrap();
    let node = block_on(builder.start(Words::default())).unwrap();
    block_on(node.ready()).unwrap();
    for is_running in [true, false] {
        call_with_bad_input(&node);
        call_with_good_input(&node, is_running);
        call_status(&node);
        block_on(node.stop()).unwrap();
    }
    block_on(node.shutdown_now()).unwrap();
    block_on(node.stopped()).unwrap();
}

#[test]
fn backups_are_restored_and_clusters_recovered() {
    let cluster = block_on(Cluster::start(2, Words::default)).unwrap();
    let node = cluster.node(n(1));
    let backup = block_on(node.backup()).unwrap();
    block_on(node.shutdown_now()).unwrap();
    assert!(backup.export().is_none() && backup.check_disk().is_ok());
    let (last, size) = (backup.last_entry(), backup.size());
    let bytes = backup.collect::<Result<Vec<_>, _>>().unwrap().concat();
    assert_eq!(bytes.len() as u64, size);

    let dir = tempfile::tempdir().unwrap();
    let path = |name| dir.path().join(name);
    fs::write(path("backup"), bytes).unwrap();
    let mut options = RestoreOptions::default();
    options.max_feature_level = 2;
    let restored = restore(path("backup"), path("restored"), &options).unwrap();
    assert!(restored.last > Some(last));
    let identity = NodeIdentity::read(cluster.data_dir(n(1))).unwrap().unwrap();
    let survey = Survey::open([cluster.data_dir(n(1))], 2);
    survey.recover(path("recovered"), identity.cluster).unwrap();
}

#[test]
fn a_test_cluster_fails_over() {
    let mut cluster = new_cluster(3);
    block_on(cluster.start_all()).unwrap();
    let old = cluster.node(block_on(cluster.leader()));
    cluster.isolate(old.id());
    assert_ne!(block_on(cluster.leader()), old.id());
    cluster.heal();
    block_on(cluster.stop_node(old.id())).unwrap();
    let statuses = block_on(old.cluster_status(Duration::MAX));
    assert_eq!(statuses.iter().filter(|it| it.status == Err(StatusError::Stopped)).count(), 2);
    block_on(cluster.start_node(old.id())).unwrap();
    block_on(cluster.restart_node(old.id())).unwrap();
}

/// Keeps the tests above complete: they call all methods of `Node` and its types, and everything
/// else that is asynchronous.
#[test]
fn every_public_call_is_tested() {
    fn check(path: &Path) -> usize {
        if let Ok(entries) = fs::read_dir(path) {
            return entries.map(|entry| check(&entry.unwrap().path())).sum();
        }
        let is_node = path.parent().is_some_and(|parent| parent.ends_with("src/node"));
        let source = fs::read_to_string(path).unwrap();
        let plain = source.split("pub fn ").skip(1).filter(|_| is_node);
        let signatures: Vec<_> = source.split("pub async fn ").skip(1).chain(plain).collect();
        for signature in &signatures {
            let name = signature.split(['(', '<']).next().unwrap();
            let calls = [format!(".{name}("), format!("::{name}(")];
            let is_called =
                calls.iter().any(|call| include_str!("without_tokio.rs").contains(call));
            assert!(is_called, "call `{name}` of {} in this file", path.display());
        }
        signatures.len()
    }
    assert!(check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src")) > 0);
}
