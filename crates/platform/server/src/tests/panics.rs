//! Servers get past a panic with nothing but the advice in their logs (ADR 11). An observer
//! plants the panic, so that these tests need no second build.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use quorate::error::CommandError;
use quorate::group::GroupCommand;
use quorate::recovery::RestoreOptions;
use quorate::{Context, Proposal, ProposeError, RequestId};
use quorate_api::diagnosis::{FindingCode, findings};
use quorate_api::task::{LeasedTask, ReportStatus};
use quorate_client::{Client, ClientConfig, Endpoint};
use quorate_machine::{Command, Limits, Registry, Reply, StateObserver, View};
use quorate_store::LsmStore;
use serde_json::json;

use crate::tests::support::{Cluster, INSTANCES, MAIL, bounded, post, retry, settings, until};
use crate::{Archive, ArchiveError, RestorePoint, panic_advice};

/// Panics when `lifecycle/poison` has been created, and when the retry of a task is due.
struct Bug;

impl StateObserver for Bug {
    fn applied(&self, view: &View, _: &Context, _: &Reply) {
        assert!(view.instance("lifecycle", "poison").is_err(), "planted in a command");
    }

    fn task_due(&self) {
        panic!("planted in background work");
    }
}

fn create(machine: &str, id: &str) -> Command {
    Command::Create { machine: machine.into(), id: id.into(), context: None }
}

/// Prepares `size` nodes that have the bug.
fn with_bug(size: u64) -> Cluster {
    Cluster::new(size).registry(|| {
        let store = LsmStore::new(1 << 20).with_tree_per_first_byte();
        let mut registry = Registry::with_store(store, 1 << 20, Limits::default());
        registry.observe_state(Arc::new(Bug));
        registry
    })
}

fn client(cluster: &Cluster) -> Client {
    let endpoint = Endpoint::parse(&cluster.address().to_string()).unwrap();
    Client::new(ClientConfig::new(vec![endpoint])).unwrap()
}

/// Waits for a node to stop, and restarts all with the last line of its advice. Returns the entries
/// that they skip.
async fn follow_advice(cluster: &mut Cluster) -> Vec<String> {
    let failures = select_all(cluster.servers.iter().map(|server| Box::pin(server.failed())));
    let cause = bounded(failures).await.0;
    let advice = panic_advice(&cause, &cluster.configs[0].node.skip).unwrap();
    let (_, value) = advice.rsplit_once("quorate server --skip ").unwrap();
    let skip: Vec<_> = value.split(',').map(str::to_owned).collect();
    restart(cluster, &skip).await;
    skip
}

/// Restarts all nodes, and checks that they accept writes and have the same state.
async fn restart(cluster: &mut Cluster, skip: &[String]) {
    for config in &mut cluster.configs {
        config.node.skip = skip.to_vec();
    }
    cluster.restart().await;
    for server in 0..cluster.servers.len() {
        assert_eq!(cluster.check_on(server, post(INSTANCES, "{}")).await.0, 201);
    }
    let index = cluster.node().verify_storage().await.unwrap();
    let mut hashes = Vec::new();
    for node in cluster.nodes() {
        let verified = node.wait(|status| {
            status.storage.verification.as_ref().is_some_and(|result| result.index == index)
        });
        hashes.push(bounded(verified).await.unwrap().storage.verification.unwrap().hash.unwrap());
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
}

/// Waits until the continuous backup can restore all that has happened so far.
async fn archive(cluster: &Cluster) -> Archive {
    let index = cluster.node().read_stale(|_| ()).await.unwrap().applied.index.0;
    let open = || {
        Archive::open(
            cluster.configs[0].backup.url.as_ref().unwrap(),
            crate::Integrations::default(),
        )
    };
    let last_index = async || Some(open().ok()?.list().await.ok()?.ranges.last()?.last_index);
    until(async || last_index().await >= Some(index)).await;
    open().unwrap()
}

async fn next_task(cluster: &Cluster) -> LeasedTask {
    let client = client(cluster);
    let poll = async || client.poll_tasks("mail", "w", ["send"]).await.ok()?.tasks.pop();
    retry(async || poll().await.ok_or("no task")).await
}

/// What `quorate doctor` advises about suspensions.
async fn doctor(cluster: &Cluster) -> Option<String> {
    let findings = findings(&[client(cluster).cluster().await.ok()?]);
    findings.into_iter().find(|it| it.code == FindingCode::MachineSuspended).map(|it| it.action)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_suspends_a_machine_and_loses_none_of_its_work() {
    let cluster = with_bug(1).start().await;
    let operator = client(&cluster);
    operator.apply("mail", MAIL).await.unwrap();
    cluster.node().propose(create("mail", "1")).await.unwrap();
    assert!(operator.suspend_machine("mial").await.is_err());

    operator.suspend_machine("mail").await.unwrap();
    assert!(operator.poll_tasks("mail", "w", ["send"]).await.unwrap().tasks.is_empty());
    assert!(doctor(&cluster).await.unwrap().contains("`quorate machine resume mail`"));
    cluster.metrics_with("quorate_suspended_machines 1").await;

    assert!(operator.resume_machine("mail").await.unwrap().was_suspended);
    assert_eq!(next_task(&cluster).await.instance, "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_advice_gets_a_cluster_past_a_panic_in_a_command() {
    let mut cluster = with_bug(1).start().await;
    cluster.create("lifecycle", "earlier").await;
    let mut poison = Proposal::new(create("lifecycle", "poison"));
    poison.request_id = Some(RequestId::Key("key".into()));
    let _pending = cluster.node().submit(poison.clone()).unwrap();
    follow_advice(&mut cluster).await;
    let retried = cluster.node().propose_with(poison).await;
    assert_eq!(retried.err(), Some(ProposeError::InvalidCommand(CommandError::Skipped)));

    // The other commands of a group are applied.
    let group = ["before", "poison", "after"]
        .map(|id| GroupCommand::new(&create("lifecycle", id), None).unwrap());
    let _pending = cluster.node().submit_group(Proposal::new(group.into())).unwrap();
    assert_eq!(follow_advice(&mut cluster).await.len(), 2);
    let view = cluster.node().read(Registry::view).await.unwrap();
    assert!(["earlier", "before", "after"].iter().all(|id| view.instance("lifecycle", id).is_ok()));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn the_advice_gets_a_cluster_past_a_panic_in_background_work() {
    let mut cluster = with_bug(3).start().await;
    client(&cluster).apply("mail", MAIL).await.unwrap();
    cluster.node().propose(create("mail", "1")).await.unwrap();
    let task = next_task(&cluster).await;
    // The retry is due in a later entry, but its panic may still cut off this response.
    let failure = json!({ "lease": task.lease, "action": "fail", "error": { "code": "busy", "message": "" } });
    let reports = vec![serde_json::from_value(failure).unwrap()];
    let worker = client(&cluster);
    tokio::spawn(async move { worker.report_tasks("mail", reports).await });
    follow_advice(&mut cluster).await;
    let advice = retry(async || doctor(&cluster).await.ok_or("no finding")).await;
    assert!(advice.contains("`quorate machine resume mail`"));

    // Workers are asked to keep their outcomes.
    let report = json!({ "lease": task.lease, "action": "complete" });
    let reports = vec![serde_json::from_value(report).unwrap()];
    let results = client(&cluster).report_tasks("mail", reports).await.unwrap();
    assert_eq!(results[0].result, ReportStatus::Unprocessed);

    // Resuming too early stops the nodes again, at another entry.
    let _pending =
        cluster.node().submit(Proposal::new(Command::Resume { machine: "mail".into() })).unwrap();
    assert_eq!(follow_advice(&mut cluster).await.len(), 2);

    // After a compaction, the suspension no longer depends on the setting.
    let index = cluster.node().compact_storage().await.unwrap();
    for node in cluster.nodes() {
        bounded(node.wait(|status| status.storage.compacted_index >= index)).await.unwrap();
    }
    cluster.new_registry = None;
    restart(&mut cluster, &[]).await;
    let typo = client(&cluster).resume_machine("mial").await.unwrap_err();
    assert!(typo.to_string().contains("not found"), "{typo}");
    assert!(client(&cluster).resume_machine("mail").await.unwrap().was_suspended);
    let task = next_task(&cluster).await;
    assert_eq!(task.instance, "1");
    assert_eq!(doctor(&cluster).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_never_applies_a_skipped_command() {
    let mut cluster = with_bug(1);
    cluster.configs[0].backup.url = Some(cluster.path("backup").display().to_string());
    cluster.configs[0].backup.interval = Duration::from_secs(1);
    let mut cluster = cluster.start().await;
    cluster.create("lifecycle", "before").await;
    archive(&cluster).await;
    let _pending = cluster.node().submit(Proposal::new(create("lifecycle", "poison"))).unwrap();
    let skip = follow_advice(&mut cluster).await;
    cluster.create("lifecycle", "after").await;
    let archive = archive(&cluster).await;

    cluster.stop_node(1).await;
    archive.verify().await.unwrap();
    let restore = async |point, name: &str| {
        archive.restore(point, cluster.path(name), RestoreOptions::default()).await
    };
    let skipped = skip[0].parse::<quorate::error::SkippedEntry>().unwrap().entry().index.0;
    restore(RestorePoint::Index(skipped - 1), "before").await.unwrap();
    let refused = restore(RestorePoint::Index(skipped), "at").await;
    assert!(matches!(refused, Err(ArchiveError::NotCovered { .. })), "{refused:?}");

    // This server has neither the bug nor the setting.
    let restored = restore(RestorePoint::Latest, "latest").await.unwrap().cluster;
    cluster.new_registry = None;
    cluster.configs[0] = settings(&restored.directory);
    cluster.configs[0].cluster.token = restored.token;
    cluster.restart().await;
    let view = cluster.node().read(Registry::view).await.unwrap();
    assert!(view.instance("lifecycle", "poison").is_err());
    assert!(["before", "after"].iter().all(|id| view.instance("lifecycle", id).is_ok()));
}
