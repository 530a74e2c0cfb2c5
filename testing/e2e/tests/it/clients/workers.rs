//! The rules for workers in `clients/README.md`. The clients of a test share one node.

use std::collections::BTreeSet;
use std::io::Write;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use quorate_e2e::{Cluster, http, wait_until};
use serde_json::{Value, json};

use super::harness::driver::each;
use super::harness::proxy;
use super::harness::queue::{LONG_LEASE, Queue};
use super::harness::server::{Server, respond, stay_silent};

for_all_clients!(
    errors_progress_and_releases_reach_the_server,
    no_return_value_makes_a_handler_run_again,
    a_return_value_is_ignored_if_no_output_is_declared,
    a_task_that_its_handler_has_completed_is_no_lost_lease,
    a_purge_is_a_lost_lease,
    a_refused_renewal_is_a_lost_lease,
    no_error_code_turns_a_failure_into_a_success,
    a_mistake_that_retries_cannot_fix_ends_the_worker,
    a_worker_waits_for_machines_and_tasks_that_do_not_exist,
    machines_share_the_slots_of_a_worker,
    a_handler_that_times_out_is_told_and_keeps_its_place_until_it_ends,
    a_cancelled_handler_is_told_and_keeps_its_place_until_it_ends,
    a_hung_handler_loses_its_task_and_then_its_slot,
    computing_handlers_cost_their_neighbours_no_lease,
    tenants_take_turns_in_one_slot_with_one_request_per_task,
    only_the_cluster_ends_a_lease,
    a_stopping_worker_still_renews_its_leases,
    refused_progress_costs_no_lease,
    a_paused_node_holds_up_no_request_for_long,
    a_task_whose_lease_has_ended_on_its_way_does_not_start,
    an_outcome_outlasts_an_outage,
    a_stopping_worker_finishes_or_releases_its_tasks,
);

const HOUR_MS: u64 = 3_600_000;

/// Runs `check` for each client, with a queue of its own and the address of the node.
fn with_queues(clients: &[&'static str], task_settings: &str, check: impl Fn(&Queue, &str) + Sync) {
    let cluster = Cluster::start(1).unwrap();
    each(clients, |client| {
        check(&Queue::new(client, &cluster.endpoints(), task_settings), cluster.api(0));
    });
}

/// A proxy that understates the length of leases, but not the time that is left of them. So the
/// worker renews ten times a second, and yet a host that stalls cannot cost it a lease.
struct FrequentRenewals {
    _proxy: Server,
    count: Arc<AtomicUsize>,
}

impl FrequentRenewals {
    /// The queue must have a [`LONG_LEASE`].
    fn connect(queue: &Queue, node: &str) -> FrequentRenewals {
        let node = node.to_owned();
        let count = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&count);
        let proxy = Server::start(move |request, stream| {
            let response = proxy::fetch(&node, request)?;
            if response.contains(r#""status":"held""#) {
                counter.fetch_add(1, Ordering::SeqCst);
            }
            // The spaces keep the length of the body.
            let response = response.replace(r#""lease_ms":3600000"#, r#""lease_ms":    300"#);
            stream.write_all(response.as_bytes())
        });
        queue.client.connect(json!({ "endpoints": proxy.address }));
        FrequentRenewals { _proxy: proxy, count }
    }

    fn wait_for(&self, more: usize) {
        let target = self.count.load(Ordering::SeqCst) + more;
        wait_until("leases are renewed", || self.count.load(Ordering::SeqCst) >= target).unwrap();
    }
}

/// How each attempt of a task has ended: the code of its error, or else its outcome.
fn attempts(task: &Value) -> Vec<&str> {
    let attempts = task["attempts"].as_array().into_iter().flatten();
    attempts.map(|it| it["error"]["code"].as_str().or(it["outcome"].as_str()).unwrap()).collect()
}

fn errors_progress_and_releases_reach_the_server(clients: &[&'static str]) {
    with_queues(clients, LONG_LEASE, |queue, _| {
        let flaky = json!([
            [{ "do": "progress", "value": { "page": 3 } }, { "do": "fail", "code": "busy" }],
            [{ "do": "raise" }],
            [{ "do": "progress", "value": 4 }, { "do": "hold" }],
        ]);
        queue.create_scripted("flaky", &flaky);
        for (id, step) in [
            ("declined", json!({ "do": "fail_permanently", "code": "declined" })),
            ("broken", json!({ "do": "fail_permanently", "code": "broken" })),
            ("throttled", json!({ "do": "fail", "code": "throttled", "delay_ms": HOUR_MS })),
            ("released", json!({ "do": "release", "delay_ms": HOUR_MS })),
        ] {
            queue.create_scripted(id, &json!([[step]]));
        }
        let worker = queue.work(&json!({ "concurrency": 3 }));

        // No renewal is due for a long time, so the progress itself must cause one.
        wait_until("the progress is visible", || queue.task("flaky")["progress"] == 4).unwrap();
        let task = queue.task("flaky");
        assert!(task["worker"].as_str().unwrap().starts_with(queue.client.name), "{task}");
        let error = &task["error"];
        assert!(error["message"].as_str().unwrap().contains("boom"), "{error}");
        assert!(error["stack"].as_str().unwrap().contains("driver"), "{error}");
        queue.resume("flaky");
        let end = queue.wait_end("flaky", "Done");
        let class = match queue.client.name {
            "rust" => "io::Error",
            "typescript" => "Error",
            _ => "RuntimeError",
        };
        assert_eq!(attempts(&end["tasks"][0]), ["busy", class, "completed"]);
        let second_start = json!({
            "event": "started", "instance": "flaky", "id": task["id"], "name": "work",
            "key": "acme", "attempt": 2, "max_attempts": 100, "last_progress": { "page": 3 },
            "machine": queue.machine, "version": 1,
        });
        assert_eq!(queue.client.starts("flaky")[1], second_start);

        queue.wait_end("declined", "Undone");
        assert_eq!(queue.client.starts("declined")[1]["name"], "undo");
        assert_eq!(attempts(&queue.wait_status("broken", "failed")), ["broken"]);
        for id in ["throttled", "released"] {
            let task = queue.wait_status(id, "scheduled");
            assert_eq!(attempts(&task), [id]);
            let ended_ms = task["attempts"][0]["ended_ms"].as_u64().unwrap();
            assert_eq!(task["ready_ms"], ended_ms + HOUR_MS, "{task}");
        }
        queue.stop(worker);
    });
}

fn no_return_value_makes_a_handler_run_again(clients: &[&'static str]) {
    let accepted = [
        ("undeclared", json!({ "do": "return", "value": { "messageId": "m-1" } })),
        ("null", json!({ "do": "return", "value": null })),
        ("long", json!({ "do": "return_large", "bytes": 20_000 })),
    ];
    let invalid = [
        ("string", json!({ "do": "return", "value": "m-1" })),
        ("mistyped", json!({ "do": "return", "value": { "by": 7 } })),
        ("unserializable", json!({ "do": "return_unserializable" })),
        // Each of these two would fit into a request, but not both.
        ("large", json!({ "do": "return_large", "bytes": 700_000 })),
        ("large-too", json!({ "do": "return_large", "bytes": 700_000 })),
        ("huge", json!({ "do": "return_large", "bytes": 5_000_000 })),
    ];
    with_queues(clients, LONG_LEASE, |queue, _| {
        for (id, step) in invalid.iter().chain(&accepted) {
            queue.create_scripted(id, &json!([[step]]));
        }
        let worker = queue.work(&json!({ "concurrency": 10 }));
        for (id, _) in &accepted {
            queue.wait_end(id, "Done");
        }
        for (id, _) in &invalid {
            assert_eq!(queue.wait_status(id, "failed")["error"]["code"], "output_invalid", "{id}");
        }
        queue.stop(worker);
        assert_eq!(queue.client.events("started").len(), accepted.len() + invalid.len());
    });
}

/// A handler that has sent a mail may return whatever its mail library gave it.
fn a_return_value_is_ignored_if_no_output_is_declared(clients: &[&'static str]) {
    with_queues(clients, LONG_LEASE, |queue, _| {
        queue.replace_task("send");
        queue.create_scripted("0", &json!([[{ "do": "return", "value": "m-1" }]]));
        queue.create_scripted("1", &json!([[{ "do": "return_unserializable" }]]));
        queue.create_scripted("2", &json!([[{ "do": "return_large", "bytes": 1_100_000 }]]));
        queue.stop_at(queue.work(&json!({ "tasks": ["send"] })), 3, "Done");
        assert_eq!(queue.client.warnings(), [""; 0]);
    });
}

fn a_task_that_its_handler_has_completed_is_no_lost_lease(clients: &[&'static str]) {
    with_queues(clients, LONG_LEASE, |queue, node| {
        let renewals = FrequentRenewals::connect(queue, node);
        queue.create_scripted("at-once", &json!([[{ "do": "complete" }]]));
        queue.create_scripted("tidying", &json!([[{ "do": "complete" }, { "do": "hold" }]]));
        queue.create_scripted("renewed", &json!([[{ "do": "hold" }]]));
        let worker = queue.work(&json!({ "concurrency": 3 }));
        queue.wait_end("at-once", "Done");
        queue.wait_end("tidying", "Done");
        queue.client.wait_event("started", "renewed");
        // That takes longer than a handler may outlast a lost lease.
        renewals.wait_for(6);
        queue.resume("tidying");
        queue.resume("renewed");
        queue.stop_at(worker, 3, "Done");
        assert_eq!(queue.client.events("cancelled"), [""; 0]);
        assert_eq!(queue.client.warnings(), [""; 0]);
    });
}

fn a_purge_is_a_lost_lease(clients: &[&'static str]) {
    with_queues(clients, LONG_LEASE, |queue, node| {
        let _renewals = FrequentRenewals::connect(queue, node);
        queue.create_scripted("0", &json!([[{ "do": "hold" }]]));
        let worker = queue.work(&json!({}));
        queue.client.wait_event("started", "0");
        let path =
            format!("/v1/machines/{}/instances/0?purge=true&force=true&reason=test", queue.machine);
        let response = http::request(node, "DELETE", &path, &[], "").unwrap();
        assert_eq!(http::status(&response), Some(200), "{response}");
        queue.client.wait_event("cancelled", "0");
        queue.stop(worker);
        assert_ne!(queue.client.warnings(), [""; 0]);
    });
}

/// The only slot is in use, so no poll tells the worker that it has lost its role.
fn a_refused_renewal_is_a_lost_lease(clients: &[&'static str]) {
    with_queues(clients, LONG_LEASE, |queue, node| {
        let node = node.to_owned();
        let is_revoked = AtomicBool::new(false);
        let proxy = Server::start(move |request, stream| {
            is_revoked.fetch_or(request.path().ends_with("/renew"), Ordering::SeqCst);
            if !is_revoked.load(Ordering::SeqCst) {
                return proxy::pass(&node, request, stream);
            }
            let problem =
                json!({ "code": "forbidden", "detail": "revoked", "hint": "h", "applied": "no" });
            respond(stream, 403, "content-type: application/problem+json\r\n", &problem.to_string())
        });
        queue.client.connect(json!({ "endpoints": proxy.address }));
        let script =
            json!([[{ "do": "progress", "value": 1 }, { "do": "hold" }, { "do": "raise" }]]);
        queue.create_scripted("0", &script);
        let worker = queue.work(&json!({}));
        queue.client.wait_event("cancelled", "0");
        assert_eq!(queue.client.finish(worker).unwrap_err()["code"], "forbidden");
    });
}

fn no_error_code_turns_a_failure_into_a_success(clients: &[&'static str]) {
    with_queues(clients, LONG_LEASE, |queue, _| {
        queue.replace_task("send");
        queue.create_scripted(
            "0",
            &json!([[{ "do": "fail_permanently", "code": "output_invalid" }]]),
        );
        let worker = queue.work(&json!({ "tasks": ["send"] }));
        assert_eq!(queue.wait_status("0", "failed")["error"]["code"], "handler_output_invalid");
        queue.stop(worker);
    });
}

fn a_mistake_that_retries_cannot_fix_ends_the_worker(clients: &[&'static str]) {
    with_queues(clients, LONG_LEASE, |queue, _| {
        let worker = queue.work(&json!({ "key": "x".repeat(1_000) }));
        assert_eq!(queue.client.finish(worker).unwrap_err()["code"], "invalid_argument");
    });
}

fn a_worker_waits_for_machines_and_tasks_that_do_not_exist(clients: &[&'static str]) {
    with_queues(clients, LONG_LEASE, |queue, node| {
        let warned = |count| {
            wait_until("the worker warns", || queue.client.warnings().len() >= count).unwrap();
        };
        let no_task = format!("machine {:?} has no task \"send\"; waiting for it", queue.machine);
        let worker = queue.work(&json!({ "tasks": ["send"] }));
        warned(1);
        queue.stop(worker);

        let name = format!("{}_later", queue.machine);
        let no_machine = format!("machine {name:?} does not exist; waiting for it");
        let worker =
            queue.work(&json!({ "machines": [queue.machine, name], "tasks": ["work", "send"] }));
        queue.create(0);
        queue.wait_end("0", "Done");
        warned(3);
        queue.replace_task("send");
        queue.create(1);
        queue.wait_end("1", "Done");
        assert_eq!(queue.client.starts("1")[0]["version"], 2);

        let later = Queue::further(&name, node);
        later.create(2);
        later.wait_end("2", "Done");
        let machine = format!("/v1/machines/{name}");
        for path in [format!("{machine}/instances/2"), machine] {
            let response = http::request(node, "DELETE", &path, &[], "").unwrap();
            assert_eq!(http::status(&response), Some(200), "{response}");
        }
        let count = |text| queue.client.warnings().iter().filter(|it| *it == text).count();
        wait_until("the deletion is noticed", || count(&no_machine) >= 2).unwrap();
        queue.create(3);
        queue.stop_at(worker, 3, "Done");
        assert_eq!(count(&no_task), 2, "once for each worker");
        assert_eq!(count(&no_machine), 2, "once for each absence");
    });
}

fn machines_share_the_slots_of_a_worker(clients: &[&'static str]) {
    const BACKLOG: usize = 20;
    with_queues(clients, LONG_LEASE, |queue, node| {
        let other = Queue::further(&format!("{}_other", queue.machine), node);
        let machines = [&queue.machine, &other.machine];
        queue.create_all(0..BACKLOG);
        other.create_all(BACKLOG..2 * BACKLOG);
        let node = node.to_owned();
        let long_polls = Arc::new(Mutex::new(BTreeSet::new()));
        let seen = Arc::clone(&long_polls);
        let proxy = Server::start(move |request, stream| {
            if request.parameter("wait").is_some_and(|wait| wait == "1000ms") {
                seen.lock().unwrap().insert(request.path().to_owned());
            }
            proxy::pass(&node, request, stream)
        });
        queue.client.connect(json!({ "endpoints": proxy.address }));
        let worker = queue.work(&json!({ "machines": machines }));
        wait_until("the backlog is done", || other.count("Done") == BACKLOG as u64).unwrap();
        queue.stop_at(worker, BACKLOG, "Done");
        let started = queue.client.events("started");
        let is_own = |id: &&String| id.parse::<usize>().unwrap() < BACKLOG;
        let own = started[..BACKLOG].iter().filter(is_own).count();
        assert!((1..BACKLOG).contains(&own), "the machines do not take turns: {started:?}");

        // A busy machine gets all slots, and then there is none left for the other.
        let hold = json!([[{ "do": "hold" }]]);
        let worker = queue.work(&json!({ "machines": machines, "concurrency": 2 }));
        for id in ["a", "b"] {
            queue.create_scripted(id, &hold);
            queue.client.wait_event("started", id);
        }
        wait_until("a poll waits", || !long_polls.lock().unwrap().is_empty()).unwrap();
        other.create_scripted("c", &hold);
        assert_eq!(other.task("c")["status"], "ready");
        queue.resume("a");
        queue.client.wait_event("started", "c");
        assert_eq!(other.task("c")["worker"], queue.task("b")["worker"]);
        assert_eq!(queue.client.starts("c")[0]["machine"], other.machine);

        queue.client.call("stop", json!({})).unwrap();
        queue.resume("b");
        queue.resume("c");
        queue.client.finish(worker).unwrap();
        assert_eq!(queue.get("b")["state"], "Done");
        assert_eq!(other.get("c")["state"], "Done");
        assert_eq!(Vec::from_iter(&*long_polls.lock().unwrap()), ["/v1/tasks/ready"]);
    });
}

/// No renewal is due during this test, so the worker must notice the timeout itself.
fn a_handler_that_times_out_is_told_and_keeps_its_place_until_it_ends(clients: &[&'static str]) {
    with_queues(clients, "lease = '1h'\ntimeout = '1s'\nordered = true", |queue, _| {
        let script = json!([[{ "do": "hold" }, { "do": "ignore" }, { "do": "raise" }]]);
        queue.create_scripted("slow", &script);
        queue.work(&json!({ "concurrency": 2 }));
        queue.client.wait_event("cancelled", "slow");
        queue.create_with("other", &json!({ "tenant": "other" }));
        queue.wait_end("other", "Done");
        assert_eq!(queue.client.starts("slow").len(), 1);

        queue.resume("slow");
        wait_until("the task is retried", || queue.client.starts("slow").len() > 1).unwrap();
        assert_eq!(queue.task("slow")["error"]["code"], "timeout");
    });
}

/// No renewal is due during this test, so the handlers do not hear of the cancellation from one.
fn a_cancelled_handler_is_told_and_keeps_its_place_until_it_ends(clients: &[&'static str]) {
    with_queues(clients, &format!("{LONG_LEASE}\nordered = true"), |queue, _| {
        queue.create_scripted("first", &json!([[{ "do": "hold" }, { "do": "ignore" }]]));
        queue.create_scripted("second", &json!([[{ "do": "hold" }, { "do": "raise" }]]));
        let worker = queue.work(&json!({ "concurrency": 2 }));
        queue.client.wait_event("started", "first");
        queue.cancel("first");
        queue.client.wait_event("cancelled", "first");

        // The free slot goes to a later job of another tenant, and not to the second job.
        queue.create_with("other", &json!({ "tenant": "other" }));
        queue.wait_end("other", "Done");
        assert_eq!(queue.client.events("started"), ["first", "other"]);
        assert_eq!(queue.get("first")["state"], "Cancelling");

        queue.resume("first");
        queue.wait_end("first", "Cancelled");
        assert_eq!(queue.record("first", "(done work)")["data"]["output"]["by"], queue.client.name);

        queue.client.wait_event("started", "second");
        queue.cancel("second");
        queue.wait_end("second", "Cancelled");
        let failure = queue.record("second", "(error work)");
        assert_eq!(failure["tasks"][0]["attempts"][0]["outcome"], "failed");
        queue.stop(worker);
    });
}

fn a_hung_handler_loses_its_task_and_then_its_slot(clients: &[&'static str]) {
    with_queues(clients, "lease = '1s'\ntimeout = '1s'", |queue, _| {
        queue.create_scripted("0", &json!([[{ "do": "hold" }, { "do": "ignore" }]]));
        let worker = queue.work(&json!({}));
        queue.client.wait_event("cancelled", "0");
        // The second handler needs the only slot, and the first one has not returned.
        wait_until("the slot is used again", || queue.client.starts("0").len() > 1).unwrap();
        assert!(attempts(&queue.task("0")).contains(&"timeout"), "{}", queue.task("0"));
        queue.resume("0");
        queue.stop(worker);
    });
}

/// One after the other, the handlers would block their thread for a minute. Outcomes and renewals
/// must not wait for the last one, and neither does the test.
fn computing_handlers_cost_their_neighbours_no_lease(clients: &[&'static str]) {
    const JOBS: usize = 200;
    with_queues(clients, LONG_LEASE, |queue, node| {
        let renewals = FrequentRenewals::connect(queue, node);
        queue.create_scripted("held", &json!([[{ "do": "hold" }]]));
        let script = json!([[{ "do": "compute", "ms": 300 }]]).to_string();
        let context = json!({ "script": script });
        let job =
            |id| json!({ "machine": queue.machine, "id": format!("{id}"), "context": context });
        let lines: Vec<_> = (0..JOBS).map(job).collect();
        queue.observer.call("propose_all", json!({ "lines": lines })).unwrap();

        let started = Instant::now();
        queue.work(&json!({ "concurrency": JOBS + 1 }));
        wait_until("an outcome is reported", || queue.count("Done") > 0).unwrap();
        renewals.wait_for(3);
        assert!(started.elapsed() < Duration::from_secs(50), "{:?}", started.elapsed());
    });
}

fn tenants_take_turns_in_one_slot_with_one_request_per_task(clients: &[&'static str]) {
    const BACKLOG: usize = 20;
    with_queues(clients, LONG_LEASE, |queue, node| {
        queue.create_all(0..BACKLOG);
        for tenant in ["small", "chosen"] {
            queue.create_with(tenant, &json!({ "tenant": tenant }));
        }
        queue.stop_at(queue.work(&json!({ "key": "chosen" })), 1, "Done");
        assert_eq!(queue.client.events("started"), ["chosen"]);

        let node = node.to_owned();
        let combined = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&combined);
        let proxy = Server::start(move |request, stream| {
            let response = proxy::fetch(&node, request)?;
            if has_tasks(&response) && response.contains(r#""result":"completed""#) {
                counter.fetch_add(1, Ordering::SeqCst);
            }
            stream.write_all(response.as_bytes())
        });
        queue.client.connect(json!({ "endpoints": proxy.address }));
        queue.stop_at(queue.work(&json!({})), BACKLOG + 2, "Done");
        assert_eq!(queue.client.events("started")[1..4], ["0", "small", "1"]);
        // Every task but the first has come with the result of the one before.
        assert!(combined.load(Ordering::SeqCst) >= BACKLOG, "{combined:?}");
    });
}

fn has_tasks(response: &str) -> bool {
    response.contains(r#""lease_ms":"#)
}

/// The proxy says that each lease lasts a second, but the cluster keeps it, as after an outage.
fn only_the_cluster_ends_a_lease(clients: &[&'static str]) {
    with_queues(clients, LONG_LEASE, |queue, node| {
        let node = node.to_owned();
        // The status that renewals get, or `None` during an outage.
        let status = Arc::new(Mutex::new(Some("held")));
        let current = Arc::clone(&status);
        let proxy = Server::start(move |request, stream| {
            let Some(status) = *current.lock().unwrap() else {
                return stream.shutdown(std::net::Shutdown::Both);
            };
            let mut response = proxy::fetch(&node, request)?.replace("held", status);
            for field in [r#""lease_ms":"#, r#""expires_in_ms":"#] {
                // An hour has seven digits, and the spaces keep the length of the body.
                while let Some(found) = response.find(&format!("{field}3")) {
                    let start = found + field.len();
                    response.replace_range(start..start + 7, "   1000");
                }
            }
            stream.write_all(response.as_bytes())
        });
        queue.client.connect(json!({ "endpoints": proxy.address }));
        let worker = queue.work(&json!({ "concurrency": 2 }));
        for id in ["finishes", "goes-on"] {
            queue.create_scripted(id, &json!([[{ "do": "hold" }]]));
            queue.client.wait_event("started", id);
        }
        *status.lock().unwrap() = None;
        queue.resume("finishes");
        // Nothing should happen while the leases run out by the worker's clock.
        std::thread::sleep(Duration::from_millis(1_500));
        assert_eq!(queue.client.events("cancelled"), [""; 0]);

        *status.lock().unwrap() = Some("lost");
        queue.wait_end("finishes", "Done");
        queue.client.wait_event("cancelled", "goes-on");
        queue.stop(worker);
    });
}

fn a_stopping_worker_still_renews_its_leases(clients: &[&'static str]) {
    with_queues(clients, LONG_LEASE, |queue, node| {
        let renewals = FrequentRenewals::connect(queue, node);
        queue.create_scripted("0", &json!([[{ "do": "hold" }]]));
        let worker = queue.work(&json!({}));
        queue.client.wait_event("started", "0");
        queue.client.call("stop", json!({})).unwrap();
        renewals.wait_for(3);
        queue.resume("0");
        queue.client.finish(worker).unwrap();
        assert_eq!(queue.wait_end("0", "Done")["revision"], 2, "a renewal is not a transition");
    });
}

/// The server reads JSON more strictly than the clients write it. Here a key is reserved.
fn refused_progress_costs_no_lease(clients: &[&'static str]) {
    with_queues(clients, LONG_LEASE, |queue, node| {
        let node = node.to_owned();
        let is_renewed = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_renewed);
        let proxy = Server::start(move |request, stream| {
            let response = proxy::fetch(&node, request)?;
            flag.fetch_or(response.contains(r#""status":"held""#), Ordering::SeqCst);
            stream.write_all(response.as_bytes())
        });
        queue.client.connect(json!({ "endpoints": proxy.address }));
        let progress = json!({ "$serde_json::private::x": 1 });
        let script = json!([[{ "do": "progress", "value": progress }, { "do": "hold" }]]);
        queue.create_scripted("0", &script);
        let worker = queue.work(&json!({}));
        wait_until("the lease is renewed", || is_renewed.load(Ordering::SeqCst)).unwrap();
        assert_eq!(queue.task("0")["progress"], Value::Null);
        queue.resume("0");
        queue.stop_at(worker, 1, "Done");
    });
}

/// Two proxies stand for two nodes. The first that is asked for cancellations falls silent for good.
fn a_paused_node_holds_up_no_request_for_long(clients: &[&'static str]) {
    with_queues(clients, LONG_LEASE, |queue, node| {
        let paused = Arc::new(OnceLock::new());
        let waits = Arc::new(Mutex::new(BTreeSet::new()));
        let [first, second] = [0, 1].map(|index| {
            let node = node.to_owned();
            let paused = Arc::clone(&paused);
            let waits = Arc::clone(&waits);
            Server::start(move |request, stream| {
                let (_, call) = request.path().rsplit_once('/').unwrap();
                if let Some(wait) = request.parameter("wait") {
                    waits.lock().unwrap().insert(format!("{call} {wait}"));
                }
                if call == "cancellations" {
                    paused.get_or_init(|| index);
                }
                if paused.get() == Some(&index) {
                    return stay_silent(stream);
                }
                proxy::pass(&node, request, stream)
            })
        });
        let endpoints = format!("{},{}", first.address, second.address);
        queue.client.connect(json!({ "endpoints": endpoints }));
        queue.create_scripted("0", &json!([[{ "do": "progress", "value": 1 }, { "do": "hold" }]]));
        let worker = queue.work(&json!({ "concurrency": 2 }));
        wait_until("a renewal arrives", || queue.task("0")["progress"] == 1).unwrap();
        queue.cancel("0");
        queue.wait_end("0", "Cancelled");
        queue.create_with("1", &json!({}));
        queue.stop_at(worker, 1, "Done");
        // A stopwatch would fail on a busy host. `retries` checks what follows the end of a wait.
        let waits = Vec::from_iter(waits.lock().unwrap().clone());
        assert_eq!(waits, ["cancellations 500ms", "poll 1000ms"]);
    });
}

/// That is what a worker finds in its socket after its process was paused.
fn a_task_whose_lease_has_ended_on_its_way_does_not_start(clients: &[&'static str]) {
    with_queues(clients, "lease = '1s'", |queue, node| {
        let node = node.to_owned();
        let proxy = Server::start(move |request, stream| {
            let response = proxy::fetch(&node, request)?;
            if response.contains(r#""attempt":1,"#) {
                // This is more than the wait of a poll, the patience with a node, and the lease.
                std::thread::sleep(Duration::from_millis(3_100));
            }
            stream.write_all(response.as_bytes())
        });
        queue.create(0);
        queue.client.connect(json!({ "endpoints": proxy.address }));
        queue.drain(1);
        assert_ne!(queue.client.starts("0")[0]["attempt"], 1);
    });
}

fn an_outcome_outlasts_an_outage(clients: &[&'static str]) {
    let mut cluster = Cluster::start(1).unwrap();
    let endpoints = cluster.endpoints();
    let queues = each(clients, |client| Queue::new(client, &endpoints, LONG_LEASE));
    let workers = each(&queues, |queue| {
        queue.create_scripted("0", &json!([[{ "do": "hold" }]]));
        // The calls of this client give up before the node is back.
        let settings = json!({ "endpoints": endpoints, "timeout_ms": 2_000 });
        queue.client.call("connect", settings).unwrap();
        let worker = queue.work(&json!({}));
        queue.client.wait_event("started", "0");
        worker
    });
    cluster.kill(0).unwrap();
    each(&queues, |queue| {
        queue.resume("0");
        queue.client.wait_event("finished", "0");
        let read = queue.client.call("get", json!({ "machine": queue.machine, "id": "0" }));
        assert_eq!(read.unwrap_err()["applied"], "no");
    });
    cluster.start_node(0).unwrap();
    for (queue, worker) in queues.iter().zip(workers) {
        queue.stop_at(worker, 1, "Done");
        assert_eq!(queue.client.events("started"), ["0"]);
        queue.check(1);
    }
}

fn a_stopping_worker_finishes_or_releases_its_tasks(clients: &[&'static str]) {
    with_queues(clients, LONG_LEASE, |queue, node| {
        queue.create_scripted("0", &json!([[{ "do": "hold" }]]));
        queue.create_scripted("1", &json!([[{ "do": "hold" }]]));
        let give_up = json!({ "do": "fail_permanently", "code": "aborted" });
        queue.create_scripted("2", &json!([[{ "do": "hold" }, give_up]]));
        let worker = queue.work(&json!({ "concurrency": 2 }));
        queue.client.wait_event("started", "0");
        queue.client.wait_event("started", "1");
        queue.client.call("stop", json!({})).unwrap();
        queue.resume("0");
        queue.wait_end("0", "Done");
        assert!(!queue.client.has_finished(worker), "`run` returns before its handlers");
        queue.resume("1");
        queue.client.finish(worker).unwrap();
        assert_eq!(queue.count("Done"), 2);
        assert_eq!(attempts(&queue.task("2")), [""; 0], "a full or stopping worker has polled");

        // The stop timeout interrupts both handlers. One completes nevertheless.
        queue.create_scripted("3", &json!([[{ "do": "hold" }]]));
        let worker = queue.work(&json!({ "concurrency": 2, "stop_timeout_ms": 100 }));
        queue.client.wait_event("started", "2");
        queue.client.wait_event("started", "3");
        queue.stop(worker);
        queue.wait_end("3", "Done");
        assert_eq!(attempts(&queue.wait_status("2", "ready")), ["outcome_unknown"]);

        // The worker stops while the response to its poll is missing.
        let node = node.to_owned();
        let is_withheld = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_withheld);
        let proxy = Server::start(move |request, stream| {
            let response = proxy::fetch(&node, request)?;
            if has_tasks(&response) && !flag.swap(true, Ordering::SeqCst) {
                return stay_silent(stream);
            }
            stream.write_all(response.as_bytes())
        });
        queue.client.connect(json!({ "endpoints": proxy.address }));
        let worker = queue.work(&json!({}));
        wait_until("a response is withheld", || is_withheld.load(Ordering::SeqCst)).unwrap();
        queue.stop(worker);
        assert_eq!(attempts(&queue.wait_status("2", "ready")), ["outcome_unknown", "released"]);
        assert_eq!(queue.client.starts("2").len(), 1);
    });
}
