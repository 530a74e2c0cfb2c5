//! Waits miss no state, follow their own write, and share a few connections.

use std::collections::HashSet;
use std::io::{BufRead, BufReader};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use quorate_e2e::{Cluster, wait_until};
use serde_json::{Value, json};

use super::harness::driver::{Driver, each};
use super::harness::gate::Gate;
use super::harness::proxy;
use super::harness::queue::{LONG_LEASE, Queue};
use super::harness::server::respond;

for_all_clients!(
    a_write_and_its_wait_have_one_result,
    a_wait_begins_at_its_write_and_a_retry_attaches_to_that,
    a_wait_starts_when_its_deferred_event_is_processed,
    a_wait_ignores_incidents_from_before_its_write,
    a_wait_goes_on_from_its_position_after_a_cut,
    a_wait_does_not_time_out_before_it_has_caught_up,
    waits_outlast_their_node,
    each_wait_ends_by_itself_and_their_number_is_bounded,
    many_waits_share_a_few_connections,
);

/// The arguments of a wait until an instance of `lifecycle` is stopped, which may start it first.
fn until_stopped(id: &str) -> Value {
    json!({
        "machine": "lifecycle", "id": id, "event": "start", "states": ["Stopped"],
        "wait_ms": 600_000,
    })
}

/// Proposes the events to each of these instances of `lifecycle`, which need not exist yet.
fn advance(observer: &Driver, ids: &[impl AsRef<str>], events: &[&str]) {
    let lines = events.iter().flat_map(|event| {
        ids.iter().map(move |id| {
            json!({ "machine": "lifecycle", "id": id.as_ref(), "event": event, "create": true })
        })
    });
    let results = observer.call("propose_all", json!({ "lines": Vec::from_iter(lines) })).unwrap();
    for result in results.as_array().unwrap() {
        assert_eq!(result["outcome"], "committed", "{result}");
    }
}

#[track_caller]
fn assert_stopped(result: &Value, revision: u64) {
    assert_eq!([&result["outcome"], &result["state"]], ["reached", "Stopped"], "{result}");
    assert_eq!(result["revision"], revision, "{result}");
}

/// Blocks until waits for this many instances have passed the gate.
fn await_arrival(gate: &Gate, count: usize) {
    let mut ids = HashSet::new();
    let have_arrived = || {
        ids.extend(gate.take_requests().iter().flatten().map(|wait| wait["id"].to_string()));
        ids.len() >= count
    };
    wait_until("the waits have arrived", have_arrived).unwrap();
}

fn a_write_and_its_wait_have_one_result(clients: &[&'static str]) {
    let cluster = Cluster::start(1).unwrap();
    each(clients, |client| {
        let queue = Queue::new(client, &cluster.endpoints(), LONG_LEASE);
        let run = |mut args: Value| {
            args["machine"] = json!(queue.machine);
            queue.client.call("create_and_wait", args)
        };
        let early = run(json!({ "key": client, "wait_ms": 1 })).unwrap();
        assert!(early["outcome"] == "timed_out" && early["position"].is_string(), "{early}");

        let worker = queue.work(&json!({}));
        let done = run(json!({ "key": client })).unwrap();
        assert_eq!([&done["outcome"], &done["state"]], ["reached", "Done"]);
        assert_eq!(done["write"], early["write"]);
        let id = done["write"]["id"].as_str().unwrap();
        assert_eq!(Vec::from_iter(queue.histories().into_keys()), [id]);

        let ended = run(json!({ "states": ["Undone"] })).unwrap();
        assert_eq!([&ended["outcome"], &ended["state"]], ["ended", "Done"]);
        let script = json!([[{ "do": "fail_permanently", "code": "broken" }]]).to_string();
        let stuck = run(json!({ "context": { "script": script } })).unwrap();
        assert_eq!(stuck["outcome"], "incident", "{stuck}");
        assert_eq!(stuck["incidents"][0]["error"]["code"], "broken", "{stuck}");

        let rejection = run(json!({ "id": id })).unwrap_err();
        assert!(rejection["code"] == "already_exists" && rejection["rejected"] == true);
        let error = run(json!({ "id": "written", "states": ["Typo"] })).unwrap_err();
        assert_eq!(error["applied"], "yes", "{error}");
        queue.wait_end("written", "Done");
        queue.stop(worker);
    });
}

fn a_wait_begins_at_its_write_and_a_retry_attaches_to_that(clients: &[&'static str]) {
    let cluster = Cluster::start(1).unwrap();
    each(clients, |&client| {
        let observer = Driver::connected("rust", &cluster.endpoints());
        // The instance passes the state before the write, and again before the wait arrives.
        advance(&observer, &[client], &["start", "stop", "reset"]);
        let node = cluster.api(0).to_owned();
        let is_first = AtomicBool::new(true);
        let gate = Gate::start(client, move |request, stream| {
            if request.path() == "/v1/waits" && is_first.swap(false, Ordering::SeqCst) {
                advance(&observer, &[client], &["stop", "reset"]);
            }
            proxy::pass(&node, request, stream)
        });
        let mut args = until_stopped(client);
        args["key"] = json!(client);
        let result = gate.driver.call("propose_and_wait", args.clone()).unwrap();
        assert_stopped(&result, 6);
        assert_eq!(result["write"]["revision"], 5);
        assert_eq!(gate.driver.call("propose_and_wait", args.clone()), Ok(result));

        args["states"] = json!(["Running"]);
        let result = gate.driver.call("propose_and_wait", args).unwrap();
        assert_eq!(result["revision"], 5, "the write itself counts: {result}");
    });
}

fn a_wait_starts_when_its_deferred_event_is_processed(clients: &[&'static str]) {
    const CHAT: &str = r#"
        format = 1
        machine = "chat"
        version = 1
        initial = "Answering"
        states.Answering.on = { ask = "defer", answer = "Listening" }
        states.Listening.on.ask = "Answering"
    "#;
    let cluster = Cluster::start(1).unwrap();
    let observer = Driver::connected("rust", &cluster.endpoints());
    observer.call("apply", json!({ "machine": "chat", "definition": CHAT })).unwrap();
    each(clients, |&client| {
        let driver = Driver::connected(client, &cluster.endpoints());
        let args = |event| json!({ "machine": "chat", "id": client, "event": event, "states": ["Listening"] });
        let instance = json!({ "machine": "chat", "id": client });
        driver.call("create", instance.clone()).unwrap();
        let call = driver.begin("propose_and_wait", args("ask"));
        let is_deferred = || driver.call("get", instance.clone()).unwrap()["deferred_count"] == 1;
        wait_until("the question is deferred", is_deferred).unwrap();
        // The first answer is that to an earlier question.
        for _ in 0..2 {
            let answer = json!({ "machine": "chat", "id": client, "event": "answer" });
            driver.call("propose", answer).unwrap();
        }
        let result = driver.finish(call).unwrap();
        assert_eq!([&result["outcome"], &result["write"]["outcome"]], ["reached", "deferred"]);
        assert_eq!(result["revision"], 4, "{result}");
    });
}

fn a_wait_ignores_incidents_from_before_its_write(clients: &[&'static str]) {
    const BROKEN: &str = r#"
        format = 1
        machine = "broken"
        version = 1
        initial = "Working"
        context.n = { type = "int", default = 0 }
        states.Working.on.poke = "ignore"
        states.Working.invoke = { task = "work", input.share = "1 / ctx.n", onDone = "Done" }
        states.Done.type = "final"
    "#;
    let cluster = Cluster::start(1).unwrap();
    let observer = Driver::connected("rust", &cluster.endpoints());
    observer.call("apply", json!({ "machine": "broken", "definition": BROKEN })).unwrap();
    each(clients, |&client| {
        let driver = Driver::connected(client, &cluster.endpoints());
        let created = driver.call("create_and_wait", json!({ "machine": "broken", "id": client }));
        assert_eq!(created.unwrap()["outcome"], "incident");
        let poke = json!({ "machine": "broken", "id": client, "event": "poke", "wait_ms": 1 });
        assert_eq!(driver.call("propose_and_wait", poke).unwrap()["outcome"], "timed_out");
    });
}

fn a_wait_goes_on_from_its_position_after_a_cut(clients: &[&'static str]) {
    let cluster = Cluster::start(1).unwrap();
    each(clients, |&client| {
        let observer = Driver::connected("rust", &cluster.endpoints());
        advance(&observer, &[client], &["start"]);
        let node = cluster.api(0).to_owned();
        let has_passed = std::sync::Once::new();
        let gate = Gate::start(client, move |request, stream| {
            if request.items()[0]["from"].is_string() {
                has_passed.call_once(|| advance(&observer, &[client], &["stop", "reset"]));
                return proxy::pass(&node, request, stream);
            }
            let lines = BufReader::new(proxy::send(&node, request)?).lines();
            let position = lines.map_while(Result::ok).find(|line| line.starts_with('{')).unwrap();
            let body = position + "\n" + r#"{"index":0,"result":{"outc"#;
            respond(stream, 200, "content-type: application/x-ndjson\r\n", &body)
        });
        assert_stopped(&gate.driver.call("wait", until_stopped(client)).unwrap(), 3);
    });
}

fn a_wait_does_not_time_out_before_it_has_caught_up(clients: &[&'static str]) {
    let cluster = Cluster::start(1).unwrap();
    each(clients, |&client| {
        let observer = Driver::connected("rust", &cluster.endpoints());
        let mut args = until_stopped(client);
        args["wait_ms"] = json!(0);
        advance(&observer, &[client], &["start"]);
        let behind = observer.call("wait", args.clone()).unwrap();
        advance(&observer, &[client], &["stop", "reset"]);
        let node = cluster.api(0).to_owned();
        let gate = Gate::start(client, move |request, stream| {
            if request.items()[0]["from"].is_string() {
                return proxy::pass(&node, request, stream);
            }
            let line = json!({ "index": 0, "result": behind });
            let body = format!("{line}\n{}\n", json!({ "complete": true }));
            respond(stream, 200, "content-type: application/x-ndjson\r\n", &body)
        });
        assert_stopped(&gate.driver.call("wait", args).unwrap(), 3);
    });
}

fn waits_outlast_their_node(clients: &[&'static str]) {
    let mut cluster = Cluster::start(3).unwrap();
    let leader = cluster.leader().unwrap();
    let endpoints = [0, 1, 2].map(|step| cluster.endpoint((leader + step) % 3)).join(",");
    let observer = Driver::connected("rust", &endpoints);
    let waiting = each(clients, |client| {
        let driver = Driver::connected(client, &endpoints);
        let ids: Vec<_> = (0..20).map(|id| format!("{client}-{id}")).collect();
        let begin = |id: &String| driver.begin("create_and_wait", until_stopped(id));
        let calls: Vec<_> = ids.iter().map(begin).collect();
        for id in &ids {
            let exists = || observer.call("get", until_stopped(id)).is_ok();
            wait_until("the instance exists", exists).unwrap();
        }
        (driver, ids, calls)
    });
    cluster.kill(leader).unwrap();
    for (driver, ids, calls) in waiting {
        advance(&observer, &ids, &["start", "stop", "reset"]);
        for (id, call) in ids.into_iter().zip(calls) {
            let result = driver.finish(call).unwrap();
            assert_stopped(&result, 3);
            assert_eq!(result["write"]["id"], id);
        }
    }
}

fn each_wait_ends_by_itself_and_their_number_is_bounded(clients: &[&'static str]) {
    let cluster = Cluster::start(1).unwrap();
    let observer = Driver::connected("rust", &cluster.endpoints());
    each(clients, |client| {
        let gate = Gate::before(client, cluster.api(0));
        let driver = &gate.driver;
        driver.connect(json!({ "endpoints": gate.server.address, "max_queued_calls": 3 }));
        let ids = [0, 1, 2].map(|id| format!("{client}-{id}"));
        advance(&observer, &ids, &["start"]);
        let calls = ids.each_ref().map(|id| driver.begin("wait", until_stopped(id)));
        await_arrival(&gate, ids.len());
        let another = |field: &str, value: Value| {
            let mut args = until_stopped(&ids[0]);
            args[field] = value;
            driver.call("wait", args)
        };
        let error = another("wait_ms", json!(1)).unwrap_err();
        assert_eq!([&error["code"], &error["applied"]], ["overloaded", "no"]);
        driver.call("get", until_stopped(&ids[0])).expect("other calls have their own bound");

        assert_eq!(driver.cancel(calls[0]), Err(json!({ "cancelled": true })));
        assert_eq!(another("wait_ms", json!(1)).unwrap()["outcome"], "timed_out");
        assert_eq!(another("id", json!("missing")).unwrap_err()["code"], "instance_not_found");
        assert_eq!(another("states", json!(["Typo"])).unwrap_err()["applied"], "no");
        for index in [2, 1] {
            assert!(!driver.has_finished(calls[index]));
            advance(&observer, &[&ids[index]], &["stop"]);
            assert_stopped(&driver.finish(calls[index]).unwrap(), 3);
        }
    });
}

/// `E2E_WAITERS` sets their number. The default is just too many for one request.
fn many_waits_share_a_few_connections(clients: &[&'static str]) {
    let waiters: usize = std::env::var("E2E_WAITERS").map_or(1_100, |it| it.parse().unwrap());
    let cluster = Cluster::start(1).unwrap();
    let observer = Driver::connected("rust", &cluster.endpoints());
    let ids: Vec<_> = (0..waiters).map(|id| id.to_string()).collect();
    advance(&observer, &ids, &["start"]);
    // Some waits will have another result than their neighbors.
    advance(&observer, &Vec::from_iter(ids.iter().step_by(7)), &["stop", "reset", "start"]);
    let waiting = each(clients, |client| {
        let node = cluster.api(0).to_owned();
        let open = AtomicUsize::new(0);
        let peak = Arc::new(AtomicUsize::new(0));
        let shared = Arc::clone(&peak);
        let gate = Gate::start(client, move |request, stream| {
            shared.fetch_max(open.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            let result = proxy::pass(&node, request, stream);
            open.fetch_sub(1, Ordering::SeqCst);
            result
        });
        let calls: Vec<_> =
            ids.iter().map(|id| gate.driver.begin("wait", until_stopped(id))).collect();
        await_arrival(&gate, waiters);
        (gate, calls, peak)
    });
    advance(&observer, &ids, &["stop"]);
    for (gate, calls, peak) in waiting {
        for (id, call) in calls.into_iter().enumerate() {
            assert_stopped(&gate.driver.finish(call).unwrap(), if id % 7 == 0 { 6 } else { 3 });
        }
        let peak = peak.load(Ordering::SeqCst);
        println!("{}: {waiters} waits had at most {peak} connections", gate.driver.name);
        // There are three lanes, but the proxy may be late to notice that a request has ended.
        assert!(peak <= 10 * waiters.div_ceil(1_000));
    }
}
