//! The common operations have the same results in all clients, even when a node stops.

use quorate_e2e::fault::process::signal;
use quorate_e2e::{Cluster, ClusterOptions, http, wait_until};
use serde_json::{Value, json};

use super::harness::driver::{Driver, each};

for_all_clients!(
    operations_have_the_same_results,
    a_batch_has_one_result_per_line_when_the_leader_stops,
    calls_have_no_effect_in_a_cluster_with_another_name,
);

const JOB: &str = r#"
format = 1
machine = "$machine"
version = 1
initial = "Queued"
context.url = { type = "string" }
tasks.fetch.lease = "10m"
[states.Queued]
on.start = "Running"
invoke.task = "fetch"
[states.Running]
on.finish = "Done"
[states.Done]
type = "final"
"#;

fn operations_have_the_same_results(clients: &[&'static str]) {
    let mut cluster = Cluster::start(1).unwrap();
    let drivers = each(clients, |client| {
        let driver = Driver::connected(client, &cluster.endpoints());
        let definition = JOB.replace("$machine", &machine(&driver));
        let applied = call(&driver, "apply", json!({ "definition": definition })).unwrap();
        assert_eq!(applied["created"], true, "{applied}");
        call(&driver, "watch", json!({})).unwrap();
        (0..30).for_each(|id| create(&driver, id));
        driver
    });
    let next = |driver: &Driver, count: usize| -> Vec<Value> {
        serde_json::from_value(driver.call("next", json!({ "count": count })).unwrap()).unwrap()
    };
    let first_changes = each(&drivers, |driver| next(driver, 20));

    // The watch must deliver each change once and in order, even if its node dies in between.
    cluster.kill(0).unwrap();
    cluster.start_node(0).unwrap();
    each(&drivers, check_operations);
    for (driver, mut changes) in drivers.iter().zip(first_changes) {
        changes.extend(next(driver, 31));
        let mut positions: Vec<_> = changes.iter().map(|change| &change["position"]).collect();
        let created = changes.iter().filter(|change| change["outcome"] == "created").count();
        positions.dedup();
        let context = format!("{}: {changes:?}", driver.name);
        assert_eq!((changes.len(), positions.len(), created), (51, 51, 30), "{context}");
        assert_eq!(changes[0]["context"]["url"], "u", "{context}");
    }
}

fn calls_have_no_effect_in_a_cluster_with_another_name(clients: &[&'static str]) {
    let env = vec![("QUORATE_CLUSTER__NAME".to_owned(), "production".to_owned())];
    let options = ClusterOptions { size: 1, env, ..ClusterOptions::default() };
    let cluster = Cluster::start_with(options).unwrap();
    each(clients, |client| {
        let driver = Driver::start(client);
        let instance = json!({ "machine": "lifecycle", "id": client });
        driver.connect(json!({ "endpoints": cluster.endpoints(), "expect_cluster": "staging" }));
        for name in ["create", "get", "list", "watch"] {
            let error = driver.call(name, instance.clone()).unwrap_err();
            assert_eq!([&error["code"], &error["applied"]], ["wrong_cluster", "no"], "{name}");
        }
        driver.connect(json!({ "endpoints": cluster.endpoints(), "expect_cluster": "production" }));
        driver.call("create", instance).expect("the instance does not exist yet");
    });
}

fn machine(driver: &Driver) -> String {
    driver.name.replace('-', "_")
}

/// Makes a call about the client's own machine.
#[track_caller]
fn call(driver: &Driver, name: &'static str, mut args: Value) -> Result<Value, Value> {
    args["machine"] = machine(driver).into();
    driver.call(name, args)
}

fn create(driver: &Driver, id: usize) {
    let key = format!("{}-{id}", driver.name);
    let job = json!({ "id": id.to_string(), "context": { "url": "u" }, "key": key });
    let created = call(driver, "create", job.clone()).unwrap();
    assert_eq!((&created["outcome"], &created["id"]), (&json!("created"), &job["id"]));
    if id % 10 == 5 {
        assert_eq!(call(driver, "create", job), Ok(created), "the same key gets the same response");
    }
}

fn check_operations(driver: &Driver) {
    let rejection = |name, args| {
        let error = call(driver, name, args).unwrap_err();
        assert_eq!(error["rejected"], true, "{error}");
        error["code"].clone()
    };
    assert_eq!(rejection("propose", json!({ "id": "1", "event": "finish" })), "no_transition");
    let stale = json!({ "id": "1", "event": "start", "revision": 7 });
    assert_eq!(rejection("propose", stale), "conflict");
    let duplicate = json!({ "id": "1", "context": { "url": "u" } });
    assert_eq!(rejection("create", duplicate), "already_exists");
    let misspelt = json!({ "machine": "typo", "id": "1" });
    assert_eq!(driver.call("create", misspelt.clone()).unwrap_err()["code"], "machine_not_found");
    let unknown = driver.call("get", misspelt).unwrap_err();
    assert!(unknown["code"] == "machine_not_found" && unknown["applied"] == "no", "{unknown}");
    let unnamed = driver.call("create", json!({ "machine": "lifecycle" })).unwrap();
    let read = driver.call("get", json!({ "machine": "lifecycle", "id": unnamed["id"] }));
    assert_eq!(read.unwrap()["revision"], 1);

    let poll = json!({ "worker": "w", "tasks": ["fetch"], "wait_ms": 5000 });
    let first = call(driver, "poll", poll).unwrap();
    assert_eq!(first.as_array().unwrap().len(), 1, "{first}");
    assert_eq!(first[0]["instance"], "0");
    assert_eq!(first[0]["input"], json!({ "url": "u" }));
    let poll = json!({ "worker": "w", "tasks": ["fetch"], "wait_ms": 0, "max": 50 });
    assert_eq!(call(driver, "poll", poll.clone()).unwrap().as_array().unwrap().len(), 29);
    assert_eq!(call(driver, "poll", poll), Ok(json!([])));
    for event in ["start", "finish"] {
        call(driver, "propose", json!({ "id": "0", "event": event })).unwrap();
    }
    let cancelled = call(driver, "cancellations", json!({ "worker": "w", "wait_ms": 30_000 }));
    assert_eq!(cancelled, Ok(json!([first[0]["lease"]])));

    let line =
        |id: usize| json!({ "machine": machine(driver), "id": id.to_string(), "event": "start" });
    let lines: Vec<Value> = (0..20).map(line).collect();
    let results = driver.call("propose_all", json!({ "lines": lines })).unwrap();
    let outcomes: Vec<_> = results.as_array().unwrap().iter().map(|one| &one["outcome"]).collect();
    assert_eq!(
        (outcomes.len(), outcomes[0], outcomes[19]),
        (20, &json!("rejected"), &json!("committed"))
    );
    let rows = call(driver, "list", json!({ "state": "Running" })).unwrap();
    assert_eq!(rows.as_array().unwrap().len(), 19);
    let counts = call(driver, "count", json!({}));
    assert_eq!(counts, Ok(json!({ "Queued": 10, "Running": 19, "Done": 1 })));
}

/// Regression test: when the leader stopped during `propose_all`, the result was too short, or its
/// items were out of order.
fn a_batch_has_one_result_per_line_when_the_leader_stops(clients: &[&'static str]) {
    let cluster = Cluster::start(3).unwrap();
    let leader = cluster.leader().unwrap();
    let endpoints = [0, 1, 2].map(|step| cluster.endpoint((leader + step) % 3)).join(",");
    let drivers = each(clients, |client| Driver::connected(client, &endpoints));
    // The lines of one instance are applied one after the other, so the batch lasts long enough for
    // the fault.
    let events = [None].into_iter().chain(["start", "stop", "reset"].map(Some).into_iter().cycle());
    let events: Vec<_> = events.take(250).flat_map(|event| [event; 10]).collect();
    let batches = each(&drivers, |driver| {
        let lines = events.iter().zip((0..10).cycle()).map(|(event, id)| {
            json!({ "machine": "lifecycle", "id": format!("{}-{id}", driver.name), "event": event })
        });
        driver.begin("propose_all", json!({ "lines": lines.collect::<Vec<_>>() }))
    });
    for client in clients {
        let path = format!("/v1/machines/lifecycle/instances/{client}-9");
        wait_until("the batch has begun", || http::is_ok(cluster.api(leader), &path)).unwrap();
    }
    signal(cluster.pid(leader).unwrap(), "TERM").unwrap();
    for (driver, batch) in drivers.iter().zip(batches) {
        let results = driver.finish(batch).unwrap();
        assert_eq!(results.as_array().unwrap().len(), events.len(), "{}", driver.name);
        for (number, event) in events.iter().enumerate() {
            let result = &results[number];
            let expected = (&json!(event), &json!(number / 10 + 1));
            assert_eq!(
                (&result["event"], &result["revision"]),
                expected,
                "{}: {result}",
                driver.name
            );
        }
    }
}
