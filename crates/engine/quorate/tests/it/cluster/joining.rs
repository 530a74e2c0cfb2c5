//! Nodes that are started with nothing but their address and a list of peers.

use std::net::TcpListener;

use quorate::error::LogError;
use quorate::testing::Counter;
use quorate::{NewMember, Node, NodeBuilder, StartError};
use tempfile::TempDir;

use crate::support::{Words, bounded, n, new_cluster, settled, shutdown, socket, words};

/// An address and a data directory.
struct Host {
    address: String,
    dir: TempDir,
}

impl Host {
    fn new() -> Host {
        let address = socket().local_addr().expect("the socket is bound").to_string();
        Host { address, dir: tempfile::tempdir().expect("a temporary directory") }
    }

    fn builder(&self, peers: &[&Host]) -> NodeBuilder<Words> {
        Node::builder(self.dir.path())
            .address(&self.address)
            .peers(peers.iter().map(|peer| &peer.address))
            .config(new_cluster(1).config().clone())
    }

    async fn start(&self, peers: &[&Host]) -> Node<Words> {
        started(self.builder(peers).init(true)).await
    }

    async fn wipe(&self, node: &Node<Words>) {
        shutdown(node).await;
        std::fs::remove_dir_all(self.dir.path()).expect("the directory is unlocked");
    }
}

async fn started(builder: NodeBuilder<Words>) -> Node<Words> {
    bounded(builder.start(Words::default())).await.expect("the node starts")
}

async fn refusal(builder: NodeBuilder<Words>) -> String {
    bounded(builder.start(Words::default())).await.expect_err("the start fails").to_string()
}

async fn write(node: &Node<Words>, word: &str) {
    bounded(node.propose(word.to_owned())).await.expect("a quorum is running");
}

#[tokio::test]
async fn listed_nodes_form_a_cluster_and_another_joins_with_the_same_list() {
    let [a, b, c] = [(); 3].map(|()| Host::new());
    let list = [&a, &b];
    let (second, first) = (b.start(&list).await, a.start(&list).await);
    write(&first, "kept").await;
    let third = c.start(&list).await;
    settled(&third, 3, true).await;
    assert_eq!([first.id(), second.id(), third.id()], [n(1), n(2), n(3)]);

    // The directories remember the ids, so the order of the list no longer matters.
    for node in [first, second, third] {
        shutdown(&node).await;
    }
    let (third, second) = (c.start(&[&b, &a]).await, b.start(&[&b, &a]).await);
    assert_eq!([second.id(), third.id()], [n(2), n(3)]);
    assert_eq!(words(&third).await, ["kept"]);
}

#[tokio::test]
async fn cluster_grows_when_its_list_does_whichever_node_starts_first() {
    let [a, b, c] = [(); 3].map(|()| Host::new());
    let alone = a.start(&[&a]).await;
    write(&alone, "kept").await;
    shutdown(&alone).await;

    let list = [&a, &b, &c];
    let (early, _founder, late) =
        (b.start(&list).await, a.start(&list).await, c.start(&list).await);
    for node in &[early, late] {
        settled(node, 3, true).await;
        assert_eq!(words(node).await, ["kept"]);
    }
}

/// With two voters there is no leader to ask.
#[tokio::test]
async fn node_that_has_lost_its_disk_gets_its_id_back() {
    let [a, b] = [(); 2].map(|()| Host::new());
    let (first, second) = (a.start(&[&a, &b]).await, b.start(&[&a, &b]).await);
    write(&first, "kept").await;
    assert_eq!(words(&second).await, ["kept"]);
    b.wipe(&second).await;
    let second = b.start(&[&a, &b]).await;
    assert_eq!((second.id(), words(&second).await), (n(2), vec!["kept".to_owned()]));
}

#[tokio::test]
async fn node_at_the_address_of_a_removed_member_gets_a_new_id() {
    let [a, b] = [(); 2].map(|()| Host::new());
    let (first, second) = (a.start(&[&a, &b]).await, b.start(&[&a, &b]).await);
    bounded(first.remove_member(n(2))).await.unwrap();
    b.wipe(&second).await;
    let successor = b.start(&[&a, &b]).await;
    assert_eq!(successor.id(), n(3));
    settled(&successor, 2, true).await;
}

/// The positions in the list are no longer the ids, and no member can tell the node so at its
/// start.
#[tokio::test]
async fn node_that_has_guessed_its_id_wrongly_stops_and_joins_at_its_next_start() {
    let [a, b] = [(); 2].map(|()| Host::new());
    shutdown(&a.start(&[&a]).await).await;
    let guessing = b.start(&[&b, &a]).await;
    let _member = a.start(&[&b, &a]).await;
    let error = bounded(guessing.ready()).await.unwrap_err();
    assert!(error.to_string().contains("start it again"), "{error}");
    settled(&b.start(&[&b, &a]).await, 2, true).await;
}

#[tokio::test]
async fn learner_that_was_added_beforehand_stays_a_learner() {
    let [a, b] = [(); 2].map(|()| Host::new());
    let first = a.start(&[&a]).await;
    bounded(first.add_member(NewMember::learner(&b.address).with_id(n(7)))).await.unwrap();
    assert!(refusal(b.builder(&[&a]).id(n(8))).await.contains("belongs to node 7"));
    let learner = b.start(&[&a]).await;
    assert_eq!(learner.id(), n(7));
    settled(&learner, 2, false).await;
}

#[tokio::test]
async fn refused_node_is_told_why_and_is_not_added() {
    let [a, b, c] = [(); 3].map(|()| Host::new());
    let (first, _second) = (started(a.builder(&[&a, &b])).await, b.start(&[&a, &b]).await);
    write(&first, "kept").await;
    let joiner = || c.builder(&[&a]);
    assert!(refusal(joiner()).await.contains("NodeBuilder::init"));
    assert!(refusal(joiner().cluster_token("other")).await.contains("different cluster token"));
    assert!(refusal(joiner().address("0.0.0.0:0")).await.contains("cannot connect to 0.0.0.0"));
    let alias =
        joiner().listener(socket()).address("localhost:9").peers([&a.address, "127.0.0.1:9"]);
    assert!(refusal(alias).await.contains("is listed as 127.0.0.1:9"));
    let impostor = joiner().address(&b.address).listener(socket());
    assert!(refusal(impostor).await.contains("belongs to node 2, which is running"));
    assert_eq!(first.members().len(), 2);
}

#[tokio::test]
async fn node_below_the_feature_level_of_the_cluster_is_refused() {
    let [a, b] = [(); 2].map(|()| Host::new());
    let first = a.start(&[&a]).await;
    write(&first, "raised").await;
    let older = Node::builder(b.dir.path()).address(&b.address).peers([&a.address]);
    let refused = bounded(older.start(Counter::default())).await.unwrap_err();
    assert!(refused.to_string().contains("supports at most 1"), "{refused}");
}

#[tokio::test]
async fn list_or_id_that_contradicts_the_directory_is_an_error() {
    let [a, b, c] = [(); 3].map(|()| Host::new());
    let (own, _other) = (a.start(&[]).await, b.start(&[]).await);
    assert!(refusal(c.builder(&[&a, &b])).await.contains("in different clusters"));
    shutdown(&own).await;
    assert!(refusal(a.builder(&[&a, &b])).await.contains("Keep this directory"));
    let listed_as_another = a.builder(&[]).peers([(n(2), &a.address)]);
    assert!(refusal(listed_as_another).await.contains("listed as that of node 2"));
    assert!(matches!(
        a.builder(&[]).id(n(2)).start(Words::default()).await,
        Err(StartError::Data { source: LogError::NodeMismatch { .. }, .. })
    ));
}

#[tokio::test]
async fn node_that_waits_to_join_forms_no_cluster_and_ends_with_its_future() {
    let [a, b] = [(); 2].map(|()| Host::new());
    let silent = TcpListener::bind(&a.address).unwrap();
    let waiting = tokio::spawn(b.builder(&[&a]).init(true).start(Words::default()));
    // Its second round of questions shows that the first did not end the wait.
    let ask_twice = move || silent.incoming().take(2).count();
    bounded(tokio::task::spawn_blocking(ask_twice)).await.unwrap();
    assert!(!waiting.is_finished());
    waiting.abort();
    bounded(async {
        while TcpListener::bind(&b.address).is_err() {
            tokio::task::yield_now().await;
        }
    })
    .await;
}
