//! Producers and workers lose no job and finish none twice, whatever happens between them and the
//! cluster. The clients of a test share the cluster and its fault.

use std::collections::HashMap;
use std::io::Write;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_e2e::fault::process::{pause, signal};
use quorate_e2e::process::output;
use quorate_e2e::{Cluster, free_address, wait_until};
use serde_json::json;

use super::harness::driver::{Driver, each};
use super::harness::proxy;
use super::harness::queue::{LONG_LEASE, Queue, SHORT_LEASE};
use super::harness::server::{Server, bad_gateway, respond, stay_silent};
use super::retries::endpoint::response;

for_all_clients!(
    a_killed_leader,
    a_paused_leader,
    a_silent_node_gets_the_election_timeout,
    a_proxy_that_responds_with_502,
    a_rotated_ca,
    a_cancelled_poll,
);

fn a_killed_leader(clients: &[&'static str]) {
    let mut cluster = Cluster::start(3).unwrap();
    let queues = each(clients, |client| Queue::new(client, &cluster.endpoints(), SHORT_LEASE));
    under_load(&queues, |wait_progress| {
        let leader = cluster.leader().unwrap();
        cluster.kill(leader).unwrap();
        wait_progress();
    });
}

fn a_silent_node_gets_the_election_timeout(clients: &[&'static str]) {
    each(clients, |client| {
        let requests = Arc::new(AtomicUsize::new(0));
        let endpoints = [(); 2].map(|()| {
            let requests = Arc::clone(&requests);
            Server::start(move |_, stream| match requests.fetch_add(1, Ordering::SeqCst) {
                0 => respond(stream, 200, "quorate-election-ms: 60000\r\n", &response("ok", "e").1),
                _ => stay_silent(stream),
            })
        });
        let [a, b] = endpoints.each_ref().map(|endpoint| endpoint.address);
        let driver = Driver::connected(client, &format!("{a},{b}"));
        let mut write = json!({ "machine": "m", "id": "x", "event": "e" });
        driver.call("propose", write.clone()).unwrap();
        let before = requests.load(Ordering::SeqCst);
        write["timeout_ms"] = json!(2_500);
        driver.call("propose", write).unwrap_err();
        assert!(requests.load(Ordering::SeqCst) <= before + 1, "the write went to both nodes");
    });
}

fn a_paused_leader(clients: &[&'static str]) {
    let cluster = Cluster::start(3).unwrap();
    let queues = each(clients, |client| Queue::new(client, &cluster.endpoints(), SHORT_LEASE));
    under_load(&queues, |wait_progress| {
        let leader = cluster.pid(cluster.leader().unwrap()).unwrap();
        pause(leader).unwrap();
        wait_progress();
        // Now the node gets to the attempts that the clients have abandoned.
        signal(leader, "CONT").unwrap();
        wait_progress();
    });
}

/// The leases are long, so a poll whose response is lost must get the same tasks again.
fn a_proxy_that_responds_with_502(clients: &[&'static str]) {
    let cluster = Cluster::start(1).unwrap();
    each(clients, |client| {
        let node = cluster.api(0).to_owned();
        let counts = Arc::new(Mutex::new(HashMap::new()));
        let shared = Arc::clone(&counts);
        // Returns whether the first or, after that, every fourth exchange of this kind has come.
        let is_due = move |kind: &'static str| {
            let mut counts = shared.lock().unwrap();
            let count: &mut u32 = counts.entry(kind).or_default();
            *count += 1;
            *count % 4 == 1
        };
        let proxy = Server::start(move |request, stream| {
            let is_create = request.method == "POST" && request.path().ends_with("/instances");
            if (request.method == "GET" || is_create) && is_due("not forwarded") {
                return bad_gateway(stream);
            }
            let response = proxy::fetch(&node, request)?;
            let kinds = [
                ("create", is_create),
                ("batch", response.contains(r#"{"line":1,"outcome":"created""#)),
                ("poll", response.contains(r#""lease_ms":"#)),
                ("report", response.contains(r#""result":"completed""#)),
            ];
            if kinds.into_iter().any(|(kind, matches)| matches && is_due(kind)) {
                return bad_gateway(stream);
            }
            stream.write_all(response.as_bytes())
        });
        let queue = Queue::new(client, &cluster.endpoints(), LONG_LEASE);
        queue.client.connect(json!({ "endpoints": proxy.address }));
        let queues = [queue];
        under_load(&queues, |_| {});
        let mut started = queues[0].client.events("started");
        started.sort();
        assert!(started.windows(2).all(|pair| pair[0] != pair[1]), "{started:?}");
        assert_eq!(counts.lock().unwrap().len(), 5, "not every kind of exchange has failed");
    });
}

/// Follows "Replace the CA" in `docs/guides/security.md`. The node restarts after each step,
/// because a connection that stays open would hide a client that does not reload its files.
fn a_rotated_ca(clients: &[&'static str]) {
    let dir = tempfile::tempdir().unwrap();
    let api = free_address().unwrap();
    let peer = free_address().unwrap();
    let command = |args: &str| {
        let mut command = quorate_e2e::command().unwrap();
        command.args(args.split(' ')).current_dir(&dir);
        command
    };
    let node = format!("node 1={}", api.split_once(':').unwrap().0);
    for ca in ["old", "new"] {
        for what in ["init", &node, "client app"] {
            let (status, text) = output(&mut command(&format!("cert {what} --dir {ca}"))).unwrap();
            assert!(status.success(), "{text}");
        }
    }
    let start_node = |trusted: &[&str], issuer: &str| {
        install(dir.path(), "client-app", trusted, issuer);
        install(dir.path(), "node-1", trusted, issuer);
        let listen = format!("--listen-api {api} --listen-peer {peer}");
        let args = "--certs node-1 --data-dir data";
        quorate_e2e::Server::spawn(&mut command(&format!("server {listen} {args}"))).unwrap()
    };
    let settings = |certs: &str| json!({ "endpoints": api, "certs": dir.path().join(certs) });

    let mut node = Some(start_node(&["old"], "old"));
    wait_until("the cluster is initialized", || {
        let init = format!("cluster init --endpoint {api} --certs node-1");
        let (status, _) = output(&mut command(&init)).unwrap();
        // It exits with 3 if an earlier attempt has succeeded after its timeout.
        matches!(status.code(), Some(0 | 3))
    })
    .unwrap();
    let queues =
        each(clients, |client| Queue::with_settings(client, &settings("client-app"), SHORT_LEASE));
    under_load(&queues, |wait_progress| {
        let both = &["old", "new"][..];
        for (trusted, issuer) in [(both, "old"), (both, "new"), (&["new"], "new")] {
            drop(node.take());
            node = Some(start_node(trusted, issuer));
            wait_progress();
        }
    });

    // The clients do verify the node: this one has a valid certificate, but trusts the old CA.
    install(dir.path(), "client-app", &["old"], "new");
    each(&queues, |queue| {
        let mut settings = settings("client-app");
        settings["timeout_ms"] = json!(1_000);
        queue.client.call("connect", settings).unwrap();
        let job = json!({ "machine": queue.machine, "id": "untrusted" });
        // On a slow host the call may time out, which can be `unknown`.
        let is_refused =
            || queue.client.call("create", job.clone()).unwrap_err()["applied"] == "no";
        wait_until("a failed handshake counts as not applied", is_refused).unwrap();
    });
}

/// Replaces the files in the directory `holder`, one by one.
fn install(dir: &Path, holder: &str, trusted: &[&str], issuer: &str) {
    let read = |ca: &str, name: &str| std::fs::read(dir.join(ca).join(holder).join(name)).unwrap();
    let files = [
        ("ca.crt", trusted.iter().flat_map(|ca| read(ca, "ca.crt")).collect()),
        ("tls.crt", read(issuer, "tls.crt")),
        ("tls.key", read(issuer, "tls.key")),
    ];
    std::fs::create_dir_all(dir.join(holder)).unwrap();
    for (name, bytes) in files {
        let mut file = tempfile::NamedTempFile::new_in(dir).unwrap();
        file.write_all(&bytes).unwrap();
        file.persist(dir.join(holder).join(name)).unwrap();
    }
}

/// The poll is committed, but its response never arrives.
fn a_cancelled_poll(clients: &[&'static str]) {
    let cluster = Cluster::start(1).unwrap();
    each(clients, |client| {
        let queue = Queue::new(client, &cluster.endpoints(), SHORT_LEASE);
        queue.create(0);
        let node = cluster.api(0).to_owned();
        let proxy = Server::start(move |request, stream| {
            proxy::fetch(&node, request)?;
            stay_silent(stream)
        });
        queue.client.connect(json!({ "endpoints": proxy.address }));
        let poll = json!({
            "machine": queue.machine, "worker": "w", "tasks": ["work"], "wait_ms": 30_000,
        });
        let poll = queue.client.begin("poll", poll);
        wait_until("the task has started", || queue.task("0")["attempt"] == 1).unwrap();
        assert_eq!(queue.client.cancel(poll), Err(json!({ "cancelled": true })));
        queue.client.connect(json!({ "endpoints": cluster.endpoints() }));
        queue.drain(1);
        assert_ne!(queue.client.starts("0")[0]["attempt"], 1);
    });
}

/// The number of jobs that a producer creates in one round: one by itself, and the rest in a batch.
const ROUND: usize = 5;

/// Runs `fault` while each client produces jobs and works on them, and then checks the histories.
/// `fault` gets a function that waits until each client has created and handled further jobs.
fn under_load(queues: &[Queue], fault: impl FnOnce(&dyn Fn())) {
    /// Ends the producers even if the test fails.
    struct StopOnDrop<'a>(&'a AtomicBool);
    impl Drop for StopOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::SeqCst);
        }
    }

    let created: HashMap<_, _> =
        queues.iter().map(|queue| (&queue.machine, AtomicUsize::new(0))).collect();
    let stopped = AtomicBool::new(false);
    let produce_and_work = |queue: &Queue| {
        let worker = queue.work(&json!({ "concurrency": 8 }));
        let mut next = 0;
        while !stopped.load(Ordering::SeqCst) && !queue.client.has_finished(worker) {
            // A backlog would only prolong the test.
            if next < queue.client.events("finished").len() + 3 * ROUND {
                queue.create(next);
                queue.create_all(next + 1..next + ROUND);
                next += ROUND;
                created[&queue.machine].store(next, Ordering::SeqCst);
            }
            // Leaves CPU time for the other tests.
            std::thread::sleep(Duration::from_millis(20));
        }
        queue.stop_at(worker, next, "Done");
        queue.check(next);
    };
    std::thread::scope(|scope| {
        let load = scope.spawn(|| each(queues, produce_and_work));
        let wait_progress = || {
            each(queues, |queue| {
                let later = created[&queue.machine].load(Ordering::SeqCst) + 2 * ROUND;
                let is_later = |id: &String| id.parse::<usize>().unwrap() >= later;
                let is_handled = || queue.client.events("finished").iter().any(is_later);
                wait_until("jobs are handled", || load.is_finished() || is_handled()).unwrap();
            });
        };
        let _stop = StopOnDrop(&stopped);
        wait_progress();
        fault(&wait_progress);
    });
}
