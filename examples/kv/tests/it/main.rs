//! Grows and upgrades a cluster of real processes while clients write to it.

mod releases;

use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use quorate::NodeStatus;
use rustix::process::{Pid, Signal, kill_process};

const PREVIOUS: &str = env!("CARGO_BIN_EXE_kv-previous");
const CURRENT: &str = env!("CARGO_BIN_EXE_kv");

/// Kills its process when dropped.
struct Process(Child);

impl Process {
    fn terminate(&mut self) {
        kill_process(Pid::from_child(&self.0), Signal::TERM).expect("the node is running");
        assert!(self.0.wait().expect("a child can be waited for").success());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.0.kill().expect("a child can be killed");
        self.0.wait().expect("a child can be waited for");
    }
}

/// No outgoing connection uses 127.77.0.2 as its source address, so the ports chosen there stay free
/// while a node is down. On systems without that address, this is localhost.
fn host() -> Ipv4Addr {
    let own = Ipv4Addr::new(127, 77, 0, 2);
    if TcpListener::bind((own, 0)).is_ok() { own } else { Ipv4Addr::LOCALHOST }
}

/// Returns the status and the body, or `None` if the node does not respond. `request` is a method and
/// a path.
fn send(http: &str, request: &str, key: Option<&str>, body: &str) -> Option<(u16, String)> {
    let key = key.map(|key| format!("idempotency-key: {key}\r\n")).unwrap_or_default();
    let headers = format!("{key}content-type: application/json\r\ncontent-length: {}", body.len());
    let mut stream = TcpStream::connect(http).ok()?;
    stream.write_all(format!("{request} HTTP/1.0\r\n{headers}\r\n\r\n{body}").as_bytes()).ok()?;
    let response = io::read_to_string(stream).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
}

fn call(http: &str, request: &str) -> (u16, String) {
    send(http, request, None, "").expect("the node responds")
}

fn status(http: &str) -> NodeStatus {
    serde_json::from_str(&call(http, "GET /status").1).expect("the status is JSON")
}

#[track_caller]
fn wait_until(condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < Duration::from_secs(120), "timed out");
        thread::sleep(Duration::from_millis(20));
    }
}

/// Puts 1, 2, 3 and so on under one key, and returns the last number and the slowest write.
///
/// Each reply is the previous value, so it reveals a write that was lost or applied twice. A node that
/// responds must succeed, so none may time out or lack a leader.
fn count_up(key: &str, http: &[String], is_done: &AtomicBool) -> (u64, Duration) {
    let mut nodes = http.iter().cycle();
    let (mut number, mut slowest) = (0, Duration::ZERO);
    while !is_done.load(Ordering::Relaxed) {
        let previous = if number == 0 { "null".to_owned() } else { format!("\"{number}\"") };
        number += 1;
        let (request, id) = (format!("PUT /keys/{key}"), format!("{key}/{number}"));
        // The second attempt is a retry through another node, as after a lost response.
        for _ in 0..2 {
            let start = Instant::now();
            let response = nodes.find_map(|to| send(to, &request, Some(&id), &number.to_string()));
            assert_eq!(response, Some((200, previous.clone())), "write {id}");
            slowest = slowest.max(start.elapsed());
        }
    }
    (number, slowest)
}

#[test]
fn a_cluster_grows_and_is_upgraded_in_one_round_without_failing_a_write() {
    let dir = tempfile::tempdir().unwrap();
    let listeners = [(); 8].map(|()| TcpListener::bind((host(), 0)).unwrap());
    let addresses = listeners.map(|listener| listener.local_addr().unwrap().to_string());
    let (peers, http) = addresses.split_at(4);
    let run = |release: &str, arguments: &str| {
        let arguments = arguments.split_whitespace();
        Process(Command::new(release).args(arguments).current_dir(&dir).spawn().unwrap())
    };
    let serve = |release: &str, n: usize, flags: &str| {
        let (id, address, http, peers) = (n + 1, &peers[n], &http[n], peers[..3].join(","));
        let network = format!("--address {address} --peers {peers} --http {http}");
        run(release, &format!("serve {network} --data data/{id} --certificates tls/{id} {flags}"))
    };
    let wait_for_ok = |n: usize, request: &str| {
        wait_until(|| matches!(send(&http[n], request, None, ""), Some((200, _))));
    };
    let swap = |n: usize, value: &str| {
        let body = format!(r#"{{"CompareAndSwap": {{"expected": null, "value": "{value}"}}}}"#);
        send(&http[n], "POST /keys/owner", None, &body).unwrap()
    };

    // Three nodes of the previous release form a cluster, and the load starts.
    assert!(run(PREVIOUS, "certificates tls 1 2 3").0.wait().unwrap().success());
    let mut nodes = Vec::from([0, 1, 2].map(|n| serve(PREVIOUS, n, "--init")));
    (0..3).for_each(|n| wait_for_ok(n, "GET /readyz"));
    let is_done = Arc::new(AtomicBool::new(false));
    let clients = ["a", "b", "c"].map(|key| {
        let (http, is_done) = (http.to_vec(), is_done.clone());
        (key, thread::spawn(move || count_up(key, &http, &is_done)))
    });

    // A fourth node joins with the same list, and the leader is demoted.
    assert!(run(PREVIOUS, "certificates tls 4").0.wait().unwrap().success());
    nodes.push(serve(PREVIOUS, 3, ""));
    wait_for_ok(3, "GET /readyz");
    wait_until(|| http.iter().all(|node| status(node).voter));
    let demoted = http.iter().map(|node| status(node)).max_by_key(NodeStatus::is_leader).unwrap();
    wait_for_ok(3, &format!("POST /admin/demote/{}", demoted.node.get()));
    wait_until(|| !status(demoted.api_address.as_ref().unwrap()).voter);

    for n in 0..4 {
        assert_eq!(swap(n, "early").0, 422, "the previous release cannot decode the command");
        assert_eq!(call(&http[0], "POST /admin/feature-level/2").0, 409, "a node is too old");
        let unsaved = status(&http[n]).applied_index.0 + 100;
        wait_until(|| status(&http[n]).applied_index.0 >= unsaved);
        nodes[n].terminate();
        nodes[n] = serve(CURRENT, n, "");
        wait_for_ok(n, "GET /readyz");
        let saved = status(&http[n]).snapshot_index.0;
        assert!(saved >= unsaved, "the node replays nothing that it applied before SIGTERM");
        assert_eq!(swap(n, "early").0, 409, "the level is too low");
    }
    wait_for_ok(0, "POST /admin/feature-level/2");
    assert_eq!(swap(1, "first"), (200, "null".into()));
    assert_eq!(swap(2, "second"), (200, "\"first\"".into()));
    assert_eq!(call(&http[3], "DELETE /keys/owner"), (200, "\"first\"".into()));
    assert_eq!(call(&http[0], "GET /keys/owner"), (200, "null".into()));

    is_done.store(true, Ordering::Relaxed);
    for (key, client) in clients {
        let (last, slowest) = client.join().unwrap();
        println!("client {key}: {last} writes, the slowest took {slowest:?}");
        for node in http {
            assert_eq!(call(node, &format!("GET /keys/{key}")), (200, format!("\"{last}\"")));
        }
    }
    assert!(call(&http[0], "GET /metrics").1.contains("quorate_divergences_total 0"));
    nodes.iter_mut().for_each(Process::terminate);
}
