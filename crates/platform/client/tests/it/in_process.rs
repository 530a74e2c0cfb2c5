//! The client of a server in the same process.

use std::time::Duration;

use quorate_client::api::cluster::AddMember;
use quorate_client::{Client, ErrorKind, Task, TaskError, Token};
use quorate_server::{Server, ServerConfig};
use quorate_tls::Holder;
use quorate_tls::issue::{CertificateAuthority, valid_for};
use tokio::time::{sleep, timeout};

use crate::support::DEADLINE;

#[tokio::test]
async fn a_client_does_not_keep_a_dropped_server_from_being_opened_again() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::open(directory.path()).await.unwrap();
    let client = server.client().clone();
    client.create("lifecycle", ()).id("1").await.unwrap();
    let _watch = client.watch_all().await.unwrap();
    drop(server);

    let reopen = async {
        loop {
            match Server::open(directory.path()).await {
                Ok(server) => return server,
                Err(_in_use) => sleep(Duration::from_millis(20)).await,
            }
        }
    };
    let server = timeout(DEADLINE, reopen).await.unwrap();
    assert_eq!(server.client().get("lifecycle", "1").await.unwrap().state, "Init");
    assert_eq!(server.client().cluster().await.unwrap().members[0].api, None);
    server.shutdown().await;
}

#[tokio::test]
async fn a_member_of_a_larger_cluster_is_not_opened_as_a_single_node() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::open(directory.path()).await.unwrap();
    let learner = AddMember { peer: "127.0.0.1:1".into(), voter: false, ..AddMember::default() };
    server.client().add_member(&learner).await.unwrap();
    server.shutdown().await;
    let error = Server::open(directory.path()).await.unwrap_err();
    assert!(error.to_string().contains("has other members"), "{error}");
}

#[tokio::test]
async fn nothing_is_retried_after_the_server_has_stopped() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::open(directory.path()).await.unwrap();
    let client = Client::new(server.client_config().with_retry_timeout(2 * DEADLINE)).unwrap();
    client.create("lifecycle", ()).id("1").await.unwrap();
    let mut watch = client.watch_all().await.unwrap();
    let worker = client
        .worker("mail")
        .task("send", |_: Task| async { Ok::<_, TaskError>(serde_json::json!({})) });
    let wait = client.wait("lifecycle", "1").state("Stopped").max_wait(2 * DEADLINE).into_future();
    let stop = async {
        client.get("lifecycle", "1").await.unwrap();
        server.shutdown().await;
    };

    let all = async { tokio::join!(watch.next(), worker.run(), wait, stop) };
    let (watched, worked, waited, ()) = timeout(DEADLINE, all).await.unwrap();
    for error in [watched.unwrap_err(), worked.unwrap_err(), waited.unwrap_err()] {
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    }
    let error = timeout(DEADLINE, client.create("lifecycle", ())).await.unwrap().unwrap_err();
    assert_eq!(error.to_string(), "embedded-node-1 has stopped");
}

#[tokio::test]
async fn with_tls_the_client_is_an_operator_unless_it_has_a_token() {
    let directory = tempfile::tempdir().unwrap();
    let ca = CertificateAuthority::create(&directory.path().join("ca"), "test").unwrap();
    let certs = directory.path().join("node");
    ca.issue(&Holder::Node(1), &[], valid_for(20 * DEADLINE), &certs).unwrap();
    let mut config = ServerConfig::embedded(directory.path().join("data"));
    config.tls.certs = Some(certs);
    config.access.operators = vec!["ann".to_owned()];
    let server = Server::start(config).await.unwrap();
    server.client().init_cluster().await.unwrap();

    let own = server.client().access().await.unwrap();
    assert_eq!(own.name.as_deref(), Some("embedded client"));
    assert_eq!(own.roles, ["operator"]);
    let config = server.client_config().with_token(Token::parse("unknown").unwrap());
    let error = Client::new(config).unwrap().access().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unauthenticated);
    server.shutdown().await;
}

/// Runs itself in a second process, which no other test affects.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_server_leaves_the_state_of_the_process_alone() {
    const IS_CHILD: &str = "RUNS_ALONE";
    if std::env::var_os(IS_CHILD).is_none() {
        let child = std::process::Command::new(std::env::current_exe().unwrap())
            .arg("a_server_leaves_the_state_of_the_process_alone")
            .env(IS_CHILD, "1")
            .output()
            .unwrap();
        return assert!(String::from_utf8_lossy(&child.stdout).contains("1 passed"), "{child:?}");
    }
    let signal_handlers = || {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        status.lines().find(|line| line.starts_with("SigCgt")).unwrap().to_owned()
    };
    let handlers_before = signal_handlers();
    rlimit::Resource::NOFILE.set(256, 1_024).unwrap();

    let directory = tempfile::tempdir().unwrap();
    let server = Server::open(directory.path()).await.unwrap();
    server.client().create("lifecycle", ()).await.unwrap();
    server.shutdown().await;

    assert_eq!(rlimit::Resource::NOFILE.get().unwrap(), (256, 1_024));
    assert_eq!(signal_handlers(), handlers_before);
    assert!(!tracing::dispatcher::has_been_set());
    assert!(rustls::crypto::CryptoProvider::get_default().is_none());
}
