//! Server start and shutdown: each failure has a message.

use std::net::TcpListener;
use std::path::Path;

use serde_json::json;

use crate::tests::support::{Cluster, bounded, settings, until};
use crate::{MemberSettings, Server, ServerConfig, StartError};

/// The error of a server that does not start, and its message.
async fn check(config: ServerConfig) -> (StartError, String) {
    let error = Server::start(config).await.unwrap_err();
    let text = error.to_string();
    (error, text)
}

#[tokio::test]
async fn a_port_in_use_is_named_with_the_setting_that_changes_it() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let directory = tempfile::tempdir().unwrap();
    let mut config = settings(&directory.path().join("data"));
    config.listen.api = address.clone();
    let (error, text) = check(config.clone()).await;
    assert!(matches!(error, StartError::Listen { side: "clients", .. }), "{error:?}");
    for word in [address.as_str(), "the port is in use", "listen.api", "QUORATE_LISTEN__API"] {
        assert!(text.contains(word), "{word} in: {text}");
    }
    assert!(!directory.path().join("data").exists(), "nothing was written");
    config.listen.peer = config.listen.api.clone();
    config.listen.api = "127.0.0.1:0".to_owned();
    let (error, text) = check(config).await;
    assert!(matches!(error, StartError::Listen { side: "peers", .. }), "{error:?}");
    assert!(text.contains("listen.peer"), "{text}");
}

#[tokio::test]
async fn a_data_directory_in_use_is_refused() {
    let cluster = Cluster::one().await;
    let (error, text) = check(cluster.configs[0].clone()).await;
    assert!(matches!(error, StartError::Node(_)), "{error:?}");
    assert!(text.contains("in use"), "{text}");
    assert_eq!(cluster.get("/livez").await.0, 200, "the first one goes on");
}

#[tokio::test]
async fn a_data_directory_that_cannot_be_created_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("file");
    std::fs::write(&file, "x").unwrap();
    let (error, text) = check(settings(&file.join("data"))).await;
    assert!(matches!(error, StartError::Node(_)), "{error:?}");
    assert!(text.contains(&file.display().to_string()), "{text}");
}

/// Threat (etcd audit, finding 16): insecure defaults expose a node without certificates.
#[tokio::test]
async fn invalid_settings_are_refused_before_anything_is_bound() {
    let own = |change: fn(&mut ServerConfig)| {
        let mut config = settings(Path::new("/nonexistent"));
        change(&mut config);
        config
    };
    let (_, text) = check(own(|config| config.listen.api = "0.0.0.0:7480".to_owned())).await;
    assert!(text.contains("--insecure") && text.contains("listen.api"), "{text}");
    let (_, text) = check(own(|config| {
        config.cluster.members =
            vec![MemberSettings { id: 2, peer: "127.0.0.1:1".to_owned(), api: None }];
    }))
    .await;
    assert!(text.contains("node.id") && text.contains("cluster.members"), "{text}");
    let (_, text) = check(own(|config| config.listen.peer = "nonsense".to_owned())).await;
    assert!(text.contains("host:port"), "{text}");
    let (_, text) = check(own(|config| config.node.id = (1 << 53) + 1)).await;
    assert!(text.contains("node.id") && text.contains("2^53"), "{text}");
}

/// In a container, or if a node listens on all addresses, its advertised address differs from the
/// listen address.
#[tokio::test]
async fn advertised_addresses_may_differ_from_listen_addresses() {
    let cluster = Cluster::one_with(|config| {
        config.advertise.api = Some("node.example:80".to_owned());
        config.advertise.peer = Some("node.example:0".to_owned());
    })
    .await;
    let port = cluster.servers[0].peer_address().port();
    let response = cluster.get_until("/v1/cluster", |status, _| status == 200).await;
    let member = &response["members"][0];
    assert_eq!(
        (&member["api"], &member["peer"]),
        (&json!("node.example:80"), &json!(format!("node.example:{port}")))
    );
    for (address, words) in [
        ("0.0.0.0:7481", "other hosts cannot connect to"),
        ("[::]:7481", "other hosts cannot connect to"),
        ("node.example", "host:port"),
        (":7481", "host:port"),
        ("node.example:high", "host:port"),
    ] {
        let mut config = settings(Path::new("/nonexistent"));
        config.advertise.peer = Some(address.to_owned());
        let (_, text) = check(config).await;
        assert!(text.contains("advertise.peer") && text.contains(words), "{address}: {text}");
    }
    let mut listed = settings(Path::new("/nonexistent"));
    listed.cluster.members = vec![MemberSettings {
        id: 1,
        peer: "127.0.0.1:1".to_owned(),
        api: Some("127.0.0.1:2".to_owned()),
    }];
    listed.advertise.peer = Some("127.0.0.1:3".to_owned());
    listed.advertise.api = Some("127.0.0.1:4".to_owned());
    let (_, text) = check(listed).await;
    assert!(
        text.contains("advertise.peer: cluster.members")
            && text.contains("advertise.api: cluster.members"),
        "{text}"
    );
}

#[tokio::test]
async fn the_server_stops_when_its_node_stops() {
    let cluster = Cluster::one().await;
    let server = &cluster.servers[0];
    server.node().stop().await.unwrap();
    let cause = server.failed().await;
    assert!(matches!(cause, quorate::NodeError::Stopped), "{cause}");
    // After its node has stopped, the server must close its listening socket. Wait until
    // connections are refused.
    until(async || tokio::net::TcpStream::connect(server.api_address().unwrap()).await.is_err())
        .await;
}

#[tokio::test]
async fn a_node_stops_if_its_data_has_the_other_kind_of_clock() {
    for (first_ms, second_ms) in [(Some(1_000), None), (None, Some(1_000))] {
        let mut cluster = Cluster::one_with(|config| config.test_clock_start_ms = first_ms).await;
        let started =
            cluster.node().wait_for(move |it| (it.test_time_ms() == first_ms).then_some(()));
        bounded(started).await.unwrap();
        assert_eq!(cluster.post("/v1/machines/lifecycle/instances", "{}").await.0, 201);
        cluster.configs[0].test_clock_start_ms = second_ms;
        cluster.restart().await;
        bounded(cluster.node().stopped()).await.unwrap();
    }
}
