//! The requests, against a real server.

use std::time::Duration;

use quorate_api::bulk::Bulk;
use quorate_api::outcome::RejectionCode;
use quorate_api::problem::WasApplied;
use quorate_client::{Accepted, ClientError, ErrorKind, Machine, SigningKey, WaitOutcome, Write};
use quorate_server::TestCluster;
use serde_json::json;

use crate::fake::FakeServer;
use crate::support::client;

const ORDER: &str = r#"
format = 1
machine = "order"
version = 1
initial = "New"
context.amount = { type = "int", default = 0 }
events.add.payload.amount = { type = "int" }
states.New.on.add = { assign.amount = "ctx.amount + event.amount" }
states.New.on.noise = "ignore"
states.New.on.pay = "Paid"
states.Paid.on.ship = "Done"
states.Done.type = "final"
"#;

async fn start() -> TestCluster {
    let cluster = TestCluster::start().await.expect("the server starts");
    cluster.client().apply("order", ORDER).await.expect("the definition is valid");
    cluster
}

#[track_caller]
fn kind<T: std::fmt::Debug>(result: Result<T, ClientError>) -> ErrorKind {
    let error = result.expect_err("it fails");
    assert_eq!(error.applied(), WasApplied::No, "{error}");
    error.kind()
}

#[tokio::test]
async fn rejections_are_errors_with_a_kind() {
    let cluster = start().await;
    let client = cluster.client();
    assert_eq!(kind(client.create("typo", ()).await), ErrorKind::NotFound);
    assert_eq!(kind(client.create("order", json!([1])).await), ErrorKind::InvalidArgument);
    assert_eq!(kind(client.get("order", "1").await), ErrorKind::NotFound);
    assert_eq!(kind(client.apply("order", "{}").await), ErrorKind::InvalidArgument);
    assert_eq!(kind(client.poll_tasks("order", "w", ["typo"]).await), ErrorKind::NotFound);
    assert_eq!(kind(client.watch("typo").await), ErrorKind::NotFound);

    let created = client.create("order", json!({ "amount": 1 })).id("1").await.unwrap();
    assert_eq!(kind(client.create("order", ()).id("1").await), ErrorKind::Conflict);
    let add = || client.propose("order", "1", ("add", json!({ "amount": 2 })));
    let added = add().key("k").etag(created.etag).await.unwrap();
    assert_eq!(add().key("k").etag(created.etag).await.unwrap(), added);
    assert_eq!(client.get("order", "1").await.unwrap().context["amount"], 3);
    for stale in [add().etag(created.etag), add().revision(1), add().state("Paid")] {
        assert_eq!(kind(stale.await), ErrorKind::Conflict);
    }
    let ignored = client.propose("order", "1", "noise").await.unwrap();
    assert!(matches!(ignored.outcome, Accepted::Ignored(_)) && ignored.revision == 2);
    let error = client.propose("order", "1", "ship").await.unwrap_err();
    assert_eq!(error.rejection().unwrap().code, RejectionCode::NoTransition);

    client.propose("order", "1", "pay").await.unwrap();
    assert_eq!(kind(client.delete("order", "1").await), ErrorKind::Conflict);
    assert_eq!(client.propose_to("order", "1", "Done").await.unwrap().state, "Done");
    assert_eq!(kind(client.delete_machine("order").await), ErrorKind::Conflict);
    let stale = client.delete("order", "1").etag(ignored.etag).await;
    assert_eq!(kind(stale), ErrorKind::Conflict);
    assert_eq!(client.delete("order", "1").await.unwrap().state, "Done");
}

#[tokio::test]
async fn a_batch_fails_if_any_line_does() {
    let cluster = start().await;
    let client = cluster.client();
    let lines = || ["order", "typo"].map(|machine| client.create(machine, ()).key(machine));
    for _ in 0..2 {
        let error = client.propose_all(lines()).await.unwrap_err();
        assert_eq!((error.kind(), error.applied()), (ErrorKind::NotFound, WasApplied::Yes));
        assert!(error.to_string().starts_with("1 of 2 lines failed; line 2: machine_not_found"));
        let ClientError::Batch { results, .. } = error else { panic!("{error}") };
        assert!(matches!(results[..], [Ok(Accepted::Created(_)), Err(_)]), "{results:?}");
    }
    let acting = client.propose_all([client.create("order", ()).actor("ann")]).await;
    assert_eq!(kind(acting), ErrorKind::InvalidArgument);

    let steps = |event| {
        let create = client.create("order", ()).id("2");
        [Write::from(create), Write::from(client.propose("order", "2", event))]
    };
    let error = client.transact(steps("ship")).await.unwrap_err();
    assert!(matches!(error, ClientError::Rejected { step: Some(1), .. }), "{error}");
    assert_eq!(client.transact(steps("pay")).await.unwrap()[1].state(), Some("Paid"));
    assert_eq!(client.count("order").await.unwrap().total, 2);
}

#[tokio::test]
async fn a_repeated_key_creates_no_second_instance_without_an_id() {
    let cluster = start().await;
    let client = cluster.client();
    let create = || client.create("order", ());
    let both = |key| client.transact([create(), create()]).key(key);
    assert_eq!(both("a").await.unwrap(), both("a").await.unwrap());
    both("b").await.unwrap();
    assert_eq!(create().key("c").await.unwrap(), create().key("c").await.unwrap());
    assert_eq!(client.count("order").await.unwrap().total, 5);
}

#[tokio::test]
async fn lists_have_all_pages_and_watches_all_later_changes() {
    let cluster = start().await;
    let client = cluster.client();
    let add = |id: usize| {
        client.propose("order", &id.to_string(), ("add", json!({ "amount": 1 }))).or_create(())
    };
    // More than the default size of a page.
    client.propose_all((0..120).map(add).chain([0; 120].map(add))).await.unwrap();
    let small = || client.list("order").filter("ctx.amount == $n").param("n", 1).page_size(50);
    assert_eq!(small().all().await.unwrap().len(), 119);
    assert_eq!(small().histories().all().await.unwrap().len(), 119);
    assert_eq!(client.history("order", "0").all().await.unwrap().len(), 122);
    assert_eq!(client.machines().all().await.unwrap().len(), 2);

    let (listed, mut watch) = client.list("order").and_watch().await.unwrap();
    assert_eq!((listed.len(), &listed[0].context["amount"]), (120, &json!(121)));
    let (_, mut of_small) = small().and_watch().await.unwrap();
    client.propose("order", "7", ("add", json!({ "amount": 1 }))).await.unwrap();
    assert!(of_small.next().await.unwrap().departed && !watch.next().await.unwrap().departed);
    let mut paid = client.watch("order").state("Paid").await.unwrap();
    let before = paid.position().expect("a connected watch has a position");
    let bulk = Bulk { all: true, event: Some("pay".into()), ..Bulk::default() };
    assert_eq!(client.bulk("order", &bulk).await.unwrap().counts.changed, 120);
    assert_eq!(watch.next().await.unwrap(), paid.next().await.unwrap());

    let wait = || client.wait("order", "1").max_wait(Duration::ZERO);
    assert!(matches!(wait().await.unwrap(), WaitOutcome::TimedOut { .. }));
    let waited = wait().state("Paid").from(before).max_wait(Duration::MAX).await.unwrap();
    assert!(matches!(&waited, WaitOutcome::Reached(it) if it.revision == 3), "{waited:?}");

    assert!(matches!(client.get(Outdated, "1").await, Err(ClientError::TypeMismatch { .. })));
    assert!(matches!(client.list(Outdated).all().await, Err(ClientError::TypeMismatch { .. })));
}

#[tokio::test]
async fn a_live_list_reports_the_purge_only_of_its_own_instances() {
    let cluster = start().await;
    let client = cluster.client();
    client.propose_all(["a", "b"].map(|id| client.create("order", ()).id(id))).await.unwrap();
    let (_, mut watch) = client.list("order").filter("id == 'b'").and_watch().await.unwrap();
    for id in ["a", "b"] {
        client.delete("order", id).force("a test").purge().await.unwrap();
    }
    assert_eq!(watch.next().await.unwrap().id.as_deref(), Some("b"));
}

#[tokio::test]
async fn a_list_can_be_read_page_by_page() {
    let cluster = start().await;
    let client = cluster.client();
    client.propose_all(["a", "b"].map(|id| client.create("order", ()).id(id))).await.unwrap();
    // A setter replaces its earlier value.
    let list = || client.list("order").page_size(50).page_size(1);
    let first = list().page(None).await.unwrap();
    let second = list().summaries(false).page(first.cursor).await.unwrap();
    assert_eq!((first.instances.len(), &first.instances[0].context["amount"]), (1, &json!(0)));
    assert_eq!((second.instances[0].id.as_str(), &second.instances[0].context), ("b", &None));
    assert_eq!(
        client.count("order").filter("ctx.amount == $n").param("n", 1).await.unwrap().total,
        0
    );
    let by_age = list().older_than(Duration::ZERO).histories().all().await;
    assert_eq!(kind(by_age), ErrorKind::InvalidArgument);
    assert_eq!(kind(client.machine("order").version(2).await), ErrorKind::NotFound);
}

#[tokio::test]
async fn a_proposal_can_be_explained() {
    let cluster = start().await;
    let client = cluster.client();
    let paid = client.propose("order", "1", "pay").or_create(()).explain().await.unwrap();
    assert!(paid.explain.is_some_and(|steps| !steps.is_empty()));
}

#[tokio::test]
async fn imported_states_and_times_apply_alone_and_in_a_batch() {
    let cluster = start().await;
    let client = cluster.client();
    let create =
        |id| client.create("order", ()).id(id).state("Paid").created_ms(1_000).entered_ms(2_000);
    let ship = |id| client.propose("order", id, "ship");
    create("alone").await.unwrap();
    ship("alone").await.unwrap();
    client.propose_all([Write::from(create("line")), Write::from(ship("line"))]).await.unwrap();
    for id in ["alone", "line"] {
        let records = client.history("order", id).all().await.unwrap();
        let times: Vec<_> = records.iter().map(|record| record.created_ms).collect();
        assert_eq!(times, [Some(1_000), None], "{id}");
    }
}

#[tokio::test]
async fn a_line_cannot_have_options_that_it_would_lose() {
    let fake = FakeServer::start(Vec::new()).await;
    let client = client(&[&fake]);
    let key = SigningKey::generate("ann").unwrap();
    let pay = || client.propose("order", "1", "pay");
    let age = Duration::from_secs(1);
    for line in [pay().sign(&key, 1), pay().explain(), pay().age(age), pay().traceparent("t")] {
        assert!(matches!(client.propose_all([line]).await, Err(ClientError::InvalidArgument(_))));
    }
}

struct Outdated;

impl Machine for Outdated {
    type State = String;
    type Event = ();
    type Input = ();
    type Context = std::collections::BTreeMap<String, bool>;

    fn name(&self) -> &str {
        "order"
    }
}

/// Never runs: it checks that requests with borrowed names can be made in a spawned task.
fn _requests_are_send(client: quorate_client::Client, name: String) {
    tokio::spawn(async move {
        let name = name.as_str();
        client.apply(name, "").await?;
        client.propose_all((0..2).map(|_| client.create(name, ()))).await?;
        client.propose(name, "1", "pay").and_wait().await.map(drop)?;
        client.create(name, ()).and_wait().await.map(drop)?;
        client.get_many(name, [name]).await?;
        client.get(name, "1").await?;
        client.list(name).and_watch().await?;
        client.list(name).state("New").page(None).await?;
        client.wait(name, "1").await.map(drop)?;
        client.poll_tasks(name, name, [name]).await?;
        client.renew_leases(name, Vec::new()).await?;
        client.worker(name).task(name, async |_| Ok(())).run().await
    });
}
