//! Three servers get past a panic with nothing but the advice in their logs (ADR 92). An observer
//! plants the panic, so that these tests need no second build.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use quorate::recovery::RestoreOptions;
use quorate::{CommandError, Context, GroupCommand, Node, Proposal, ProposeError, RequestId};
use quorate_api::diagnosis::{FindingCode, findings};
use quorate_api::task::ReportStatus;
use quorate_client::{Client, ClientConfig, Endpoint};
use quorate_machine::task::TaskStep;
use quorate_machine::{Command, Limits, Registry, Reply, StateObserver, View};
use quorate_store::LsmStore;
use serde_json::json;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::config::{MemberSettings, ServerConfig};
use crate::server::{self, Listeners, RunningServer};
use crate::{Archive, ArchiveError, RestorePoint, Server, panic_advice};

const PATIENCE: Duration = Duration::from_secs(120);

const MAIL: &str = r#"
    format = 1
    machine = "mail"
    version = 1
    initial = "Sending"
    tasks.send.lease = "5m"
    states.Sending.invoke = { task = "send", onDone = "Sent" }
    states.Sent.type = "final"
"#;

/// Panics when `lifecycle/poison` has been created, and when the retry of a task is due.
struct Bug;

impl StateObserver for Bug {
    fn applied(&self, view: &View, _: &Context, _: &Reply) {
        assert!(view.instance("lifecycle", "poison").is_err(), "planted in a command");
    }

    fn changed(&self) {}

    fn task_step(&self, step: TaskStep<'_>) {
        assert!(!matches!(step, TaskStep::Expire(_)), "planted in background work");
    }
}

struct Cluster {
    servers: Vec<RunningServer>,
    /// They stay bound across restarts, so that no other test can take their ports.
    peers: [TcpListener; 3],
    skip: Vec<String>,
    has_bug: bool,
    /// The instances of `lifecycle` whose creation was acknowledged.
    acknowledged: Vec<String>,
    directory: TempDir,
}

fn create(machine: &str, id: &str) -> Command {
    Command::Create { machine: machine.into(), id: id.into(), context: None }
}

async fn until<T>(mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let attempts = async {
        loop {
            match attempt().await {
                Some(value) => return value,
                None => sleep(Duration::from_millis(20)).await,
            }
        }
    };
    timeout(PATIENCE, attempts).await.unwrap()
}

impl Cluster {
    async fn new() -> Cluster {
        let mut cluster = Cluster {
            servers: Vec::new(),
            peers: std::array::from_fn(|_| TcpListener::bind("127.0.0.1:0").unwrap()),
            skip: Vec::new(),
            has_bug: true,
            acknowledged: Vec::new(),
            directory: tempfile::tempdir().unwrap(),
        };
        cluster.restart().await;
        cluster.node().init_cluster().await.unwrap();
        cluster.check().await;
        cluster
    }

    async fn restart(&mut self) {
        join_all(self.servers.drain(..).map(RunningServer::shutdown_with_all)).await;
        let member = |(id, peer): (u64, &TcpListener)| MemberSettings {
            id,
            peer: peer.local_addr().unwrap().to_string(),
            api: None,
        };
        for (id, peer) in (1..).zip(&self.peers) {
            let mut config = ServerConfig::default();
            config.node.id = id;
            config.node.data_dir = self.directory.path().join(id.to_string());
            config.node.skip.clone_from(&self.skip);
            config.cluster.members = (1..).zip(&self.peers).map(member).collect();
            config.listen.api = "127.0.0.1:0".to_owned();
            config.listen.peer = peer.local_addr().unwrap().to_string();
            config.limits.segment_bytes = 4 << 20;
            config.timeouts.proposal = Duration::from_secs(60);
            config.backup.url = Some(self.backup_url());
            config.backup.interval = Duration::from_secs(1);
            let mut registry =
                Registry::with_store(LsmStore::new(1 << 20), 1 << 20, Limits::default());
            if self.has_bug {
                registry.observe_state(Arc::new(Bug));
            }
            let listeners = Listeners { api: None, peer: Some(peer.try_clone().unwrap()) };
            self.servers.push(server::start(config, listeners, registry).await.unwrap());
        }
    }

    fn backup_url(&self) -> String {
        self.directory.path().join("backup").display().to_string()
    }

    /// Waits until the continuous backup can restore all that has happened so far.
    async fn archive(&self) -> Archive {
        let index = self.node().status().last_index;
        until(async || {
            let archive = Archive::open(&self.backup_url()).ok()?;
            let last_index = archive.list().await.ok()?.ranges.last()?.last_index;
            (last_index >= index).then_some(archive)
        })
        .await
    }

    fn node(&self) -> &Node<Registry> {
        self.servers[0].node()
    }

    fn client(&self) -> Client {
        let endpoint = Endpoint::parse(&self.servers[0].api_address().to_string()).unwrap();
        Client::new(ClientConfig::new(vec![endpoint])).unwrap()
    }

    /// Proposes without waiting, because the nodes may stop before they reply.
    fn send(&self, proposal: Proposal<Command>) {
        let node = self.node().clone();
        tokio::spawn(async move { node.propose_with(proposal).await });
    }

    /// Waits for a node to stop, and restarts all with the last line of its advice.
    async fn follow_advice(&mut self) {
        let failures = select_all(self.servers.iter().map(|server| Box::pin(server.failed())));
        let cause = timeout(PATIENCE, failures).await.unwrap().0;
        let advice = panic_advice(&cause, &self.skip).unwrap();
        let (_, value) = advice.rsplit_once("quorate server --skip ").unwrap();
        self.skip = value.split(',').map(str::to_owned).collect();
        self.restart().await;
        self.check().await;
    }

    /// Checks that all nodes take writes, have all earlier ones, and have the same state.
    async fn check(&mut self) {
        for node in self.servers.iter().map(RunningServer::node) {
            timeout(PATIENCE, node.ready()).await.unwrap().unwrap();
            let id = self.acknowledged.len().to_string();
            node.propose(create("lifecycle", &id)).await.unwrap();
            self.acknowledged.push(id);
            let view = until(async || node.read(Registry::view).await.ok()).await;
            assert!(self.acknowledged.iter().all(|id| view.instance("lifecycle", id).is_ok()));
        }
        let index = self.node().verify_storage().await.unwrap();
        let mut hashes = Vec::new();
        for node in self.servers.iter().map(RunningServer::node) {
            let verified =
                async || node.status().storage.verification.filter(|it| it.index == index);
            hashes.push(until(verified).await.hash.unwrap());
        }
        assert_eq!(hashes, [hashes[0]; 3]);
    }

    /// What `quorate doctor` advises about suspensions.
    async fn doctor(&self) -> Option<String> {
        let findings = findings(&[self.client().cluster().await.ok()?]);
        findings.into_iter().find(|it| it.code == FindingCode::MachineSuspended).map(|it| it.action)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_advice_gets_a_cluster_past_a_panic_in_a_command() {
    let mut cluster = Cluster::new().await;
    let mut poison = Proposal::new(create("lifecycle", "poison"));
    poison.request_id = Some(RequestId::Key("key".into()));
    cluster.send(poison.clone());
    cluster.follow_advice().await;
    let retried = cluster.node().propose_with(poison).await;
    assert_eq!(retried.err(), Some(ProposeError::InvalidCommand(CommandError::Skipped)));

    // The other commands of a group are applied.
    let group = ["before", "poison", "after"]
        .map(|id| GroupCommand::new(&create("lifecycle", id), None).unwrap());
    let _pending = cluster.node().submit_group(Proposal::new(group.into())).unwrap();
    cluster.follow_advice().await;
    assert_eq!(cluster.skip.len(), 2);
    let view = cluster.node().read(Registry::view).await.unwrap();
    assert!(["before", "after"].iter().all(|id| view.instance("lifecycle", id).is_ok()));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_advice_gets_a_cluster_past_a_panic_in_background_work() {
    let mut cluster = Cluster::new().await;
    cluster.client().apply("mail", MAIL).await.unwrap();
    cluster.node().propose(create("mail", "1")).await.unwrap();
    let client = cluster.client();
    let task =
        until(async || client.poll_tasks("mail", "w", ["send"]).await.ok()?.tasks.pop()).await;
    // The retry is due in a later entry, but its panic may still cut off this response.
    let failure = json!({ "lease": task.lease, "action": "fail", "error": { "code": "busy", "message": "" } });
    let reports = vec![serde_json::from_value(failure).unwrap()];
    tokio::spawn(async move { client.report_tasks("mail", reports).await });
    cluster.follow_advice().await;
    assert!(until(async || cluster.doctor().await).await.contains("`quorate machine resume mail`"));

    // Workers are asked to keep their outcomes.
    let report = json!({ "lease": task.lease, "action": "complete" });
    let reports = vec![serde_json::from_value(report).unwrap()];
    let results = cluster.client().report_tasks("mail", reports).await.unwrap();
    assert_eq!(results[0].result, ReportStatus::Unprocessed);

    // Resuming too early stops the nodes again, at another entry.
    cluster.send(Proposal::new(Command::Resume { machine: "mail".into() }));
    cluster.follow_advice().await;
    assert_eq!(cluster.skip.len(), 2);

    // After a compaction, the suspension no longer depends on the setting.
    let index = cluster.node().compact_storage().await.unwrap();
    for node in cluster.servers.iter().map(RunningServer::node) {
        until(async || (node.status().storage.compacted_index >= index).then_some(())).await;
    }
    cluster.skip.clear();
    cluster.has_bug = false;
    cluster.restart().await;
    cluster.check().await;
    let typo = cluster.client().resume_machine("mial").await.unwrap_err();
    assert!(typo.to_string().contains("not found"), "{typo}");
    assert!(cluster.client().resume_machine("mail").await.unwrap().was_suspended);
    let client = cluster.client();
    let task =
        until(async || client.poll_tasks("mail", "w", ["send"]).await.ok()?.tasks.pop()).await;
    assert_eq!(task.instance, "1");
    cluster.check().await;
    assert_eq!(cluster.doctor().await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_never_applies_a_skipped_command() {
    let mut cluster = Cluster::new().await;
    cluster.archive().await;
    cluster.send(Proposal::new(create("lifecycle", "poison")));
    cluster.follow_advice().await;
    let archive = cluster.archive().await;
    // Otherwise the leader could remove obsolete objects while they are being read.
    join_all(cluster.servers.drain(..).map(RunningServer::shutdown_with_all)).await;
    archive.verify().await.unwrap();
    let restore = async |point, name: &str| {
        archive.restore(point, cluster.directory.path().join(name), RestoreOptions::default()).await
    };
    let skipped = cluster.skip[0].parse::<quorate::SkippedEntry>().unwrap().entry().index.0;
    restore(RestorePoint::Index(skipped - 1), "before").await.unwrap();
    let refused = restore(RestorePoint::Index(skipped), "at").await;
    assert!(matches!(refused, Err(ArchiveError::NotCovered { .. })), "{refused:?}");

    // This server has neither the bug nor the setting.
    let restored = restore(RestorePoint::Latest, "latest").await.unwrap().cluster;
    let mut config = ServerConfig::default();
    config.node.id = 1;
    config.node.data_dir = restored.directory;
    config.cluster.token = restored.token;
    config.listen.api = "127.0.0.1:0".to_owned();
    config.listen.peer = "127.0.0.1:0".to_owned();
    let server = Server::start(config).await.unwrap();
    let view = until(async || server.node().read(Registry::view).await.ok()).await;
    assert!(view.instance("lifecycle", "poison").is_err());
    assert!(cluster.acknowledged.iter().all(|id| view.instance("lifecycle", id).is_ok()));
}
