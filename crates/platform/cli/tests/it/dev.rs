//! Tests of `quorate dev` and its web console, which kills and starts nodes and refuses requests
//! from other web sites.

use std::io::{Read, Write};
use std::net::TcpStream;

use quorate_e2e::fault::process::signal;
use quorate_e2e::process::Daemon;
use quorate_e2e::{TIMEOUT, wait_until};
use serde_json::Value;

use crate::support::dev::Dev;
use crate::support::run::{binary, quorate};

/// Starts a `dev` cluster. Returns it with the address of its web console.
fn start(nodes: u64, dir: &std::path::Path) -> (Dev, String) {
    let dev = Dev::start(nodes, dir);
    let page = dev.console.strip_prefix("http://").expect("an address").to_owned();
    (dev, page)
}

/// Sends a request and returns the status and the body.
fn request(address: &str, method: &str, path: &str, headers: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).expect("the page listens");
    let request = format!(
        "{method} {path} HTTP/1.1\r\nConnection: close\r\nContent-Length: 0\r\n{headers}\r\n"
    );
    stream.write_all(request.as_bytes()).expect("it reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("it responds with text");
    let status = response.split(' ').nth(1).and_then(|status| status.parse().ok());
    (status.expect("a status"), response.split_once("\r\n\r\n").expect("a head").1.to_owned())
}

const JSON: &str = "Content-Type: application/json\r\n";

fn nodes(address: &str, host: &str) -> Vec<Value> {
    serde_json::from_str(&request(address, "GET", "/dev/nodes", host).1).expect("a list")
}

fn states(address: &str, host: &str) -> Vec<String> {
    nodes(address, host)
        .iter()
        .map(|node| node["state"].as_str().expect("a state").to_owned())
        .collect()
}

#[test]
#[ignore = "needs server processes"]
fn the_console_controls_nodes_and_proxies_requests() {
    let dir = tempfile::tempdir().expect("a directory");
    let (dev, page) = start(3, dir.path());
    dev.run(&["create", "lifecycle/a"]).check(0, &[]);
    let host = format!("Host: {page}\r\n");
    let order = |path: &str| request(&page, "POST", path, &format!("{host}{JSON}"));
    assert_eq!(order("/dev/nodes/1/kill").0, 200);
    assert_eq!(states(&page, &host), ["ended", "running", "running"]);
    assert_eq!(order("/dev/nodes/1/pause").0, 409, "it does not run");
    assert_eq!(order("/dev/nodes/9/kill").0, 404);
    assert!(request(&page, "GET", "/v1/machines/lifecycle/instances/a", &host).1.contains("Init"));
    assert_eq!(order("/dev/nodes/2/kill").0, 200);
    assert_eq!(order("/dev/nodes/3/kill").0, 200);
    let (status, body) = request(&page, "GET", "/v1/machines", &host);
    assert!(status == 503 && body.contains("no node is running"), "{status} {body}");
    let (status, body) = request(&page, "GET", "/ui/?dev", &host);
    assert!(
        status == 200 && body.contains("<html"),
        "the page opens without a node: {status} {body}"
    );
    for node in [2, 3, 1] {
        assert_eq!(order(&format!("/dev/nodes/{node}/start")).0, 200);
    }
    dev.run(&["--timeout", "1m", "propose", "lifecycle/a", "start"]).check(0, &["out:Running"]);
    dev.settle();
    let (_, status) = request(&page, "GET", "/v1/cluster", &host);
    let status: Value = serde_json::from_str(&status).expect("a status");
    assert_eq!(status["node"], 2, "the node that has run longest responds: {status}");
}

#[test]
#[ignore = "needs server processes"]
fn the_console_can_be_served_from_a_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    let bundle = dir.path().join("bundle");
    std::fs::create_dir_all(bundle.join("assets")).expect("a directory");
    // As large as the real scripts, which must fit the memory budget of a connection.
    let script = "1;".repeat(1 << 20);
    for (name, text) in [("index.html", "page"), ("assets/a.js", &script), ("../secret", "")] {
        std::fs::write(bundle.join(name), text).expect("a file");
    }
    let dev = Dev::spawn(
        binary(&["dev", "--nodes", "1"]).env("QUORATE_CONSOLE_DIR", bundle),
        &dir.path().join("data"),
    );
    for url in [&dev.console, &dev.endpoints] {
        let address = url.strip_prefix("http://").expect("an address");
        let get = |path| request(address, "GET", path, &format!("Host: {address}\r\n"));
        assert_eq!(get("/ui/?dev"), (200, "page".to_owned()));
        assert!(get("/ui/assets/a.js") == (200, script.clone()));
        for path in ["/ui/..%2Fsecret", "/ui/assets/..%2F..%2Fsecret", "/ui/../secret"] {
            assert_eq!(get(path).0, 404, "{path}");
        }
        assert_eq!(get("/ui/").0, if *url == dev.console { 303 } else { 200 });
    }
}

#[test]
#[ignore = "needs server processes"]
fn the_demo_has_a_past_and_its_traffic_survives_kills_and_restarts() {
    let dir = tempfile::tempdir().expect("a directory");
    let get = |dev: &Dev, path: &str| -> Value {
        let page = dev.console.strip_prefix("http://").expect("an address");
        let (_, body) = request(page, "GET", path, &format!("Host: {page}\r\n"));
        serde_json::from_str(&body).expect("JSON")
    };
    let orders = |dev: &Dev| get(dev, "/v1/machines/shop_order/count")["total"].as_u64();
    let wait_for_a_new_order = |dev: &Dev| {
        // Any count can fail during an election, so this compares with the first that succeeds.
        let first = std::cell::OnceCell::new();
        wait_until("an order arrives", || {
            orders(dev).is_some_and(|count| count > *first.get_or_init(|| count))
        })
        .unwrap();
    };

    let dev = Dev::start_with(3, dir.path(), &["--demo"]);
    wait_until("all is applied", || get(&dev, "/v1/machines/support_ticket")["version"] == 2)
        .unwrap();
    let open = get(&dev, "/v1/machines/support_ticket/instances?state=Open");
    let open = open["instances"].as_array().expect("a list").iter().filter(|it| it["version"] == 1);
    let times = open.filter_map(|it| it["since_ms"].as_u64());
    assert!(times.clone().min() < times.max(), "old instances have different ages");

    let stuck = || get(&dev, "/v1/machines/shop_order/instances/ord-stuck");
    wait_until("a task has failed", || stuck()["tasks"][0]["status"] == "failed").unwrap();
    // The console marks an order after 30 s if no timer will move it on, and if it has waited five
    // times as long as most others do.
    assert_eq!(stuck()["timers"][0], Value::Null);
    let usual = || {
        let statistics = get(&dev, "/v1/machines/shop_order/statistics");
        let edges = statistics["edges"].as_array().expect("a list");
        let exits = edges.iter().filter(|edge| edge["from"] == "Fulfillment.Charging");
        exits.max_by_key(|edge| edge["count"].as_u64()).cloned()
    };
    wait_until("an order is charged", || usual().is_some()).unwrap();
    let usual = usual().expect("an order was charged");
    assert!(5 * usual["p90_ms"].as_u64().expect("a duration") < 30_000, "{usual}");
    dev.run(&["incident", "retry", "shop_order", "--all"]).check(0, &[]);
    wait_until("the retry succeeds", || stuck()["context"]["charge_id"].is_string()).unwrap();
    wait_until("a mail is sent", || {
        get(&dev, "/v1/machines/email_job/count")["states"]["Sent"].as_u64() > Some(0)
    })
    .unwrap();

    let page = dev.console.strip_prefix("http://").expect("an address");
    let kill = format!("/dev/nodes/{}/kill", get(&dev, "/v1/cluster")["leader"]);
    assert_eq!(request(page, "POST", &kill, &format!("Host: {page}\r\n{JSON}")).0, 200);
    wait_for_a_new_order(&dev);
    let before = orders(&dev).expect("a count");
    assert_eq!(dev.end("INT"), Some(0));

    let dev = Dev::start_with(3, dir.path(), &["--demo"]);
    wait_for_a_new_order(&dev);
    assert!(orders(&dev) < Some(before + 200), "the past is imported only once");
}

/// Regression test: the system could give the port of a node that was starting or down to another
/// socket. The node then could not start.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs server processes"]
fn the_ports_of_a_killed_node_stay_reserved() {
    let dir = tempfile::tempdir().expect("a directory");
    // Nothing connects to the peer port of a single node, so no closed connection can still hold
    // that port.
    let dev = Dev::start(1, dir.path());
    let status = dev.run(&["cluster", "status", "-o", "json"]).json();
    let peer = status["members"][0]["peer"].as_str().expect("an address");
    let page = dev.console.strip_prefix("http://").expect("an address");
    let headers = format!("Host: {page}\r\n{JSON}");
    assert_eq!(request(page, "POST", "/dev/nodes/1/kill", &headers).0, 200);
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    let taken = socket.bind(peer.parse().expect("an address")).expect_err("the port is reserved");
    assert_eq!(taken.kind(), std::io::ErrorKind::AddrInUse);
    assert!(TcpStream::connect(peer).is_err(), "nothing listens on it");
}

/// Regression test: a web page of another origin could kill nodes. The content type
/// `text/plain; application/json` needs no CORS preflight.
#[test]
#[ignore = "needs server processes"]
fn other_origins_cannot_kill_nodes() {
    let dir = tempfile::tempdir().expect("a directory");
    let (_dev, page) = start(1, dir.path());
    let host = format!("Host: {page}\r\n");
    for (headers, status) in [
        (host.clone(), 415),
        (format!("{host}Content-Type: text/plain; application/json\r\n"), 415),
        (format!("{host}Content-Type: application/jsonx\r\n"), 415),
        (format!("Host: evil.example:80\r\n{JSON}"), 421),
        (JSON.to_owned(), 421),
    ] {
        assert_eq!(request(&page, "POST", "/dev/nodes/1/kill", &headers).0, status, "{headers}");
    }
    // The request line can name a host too. Such a host is checked like the header.
    assert_eq!(
        request(&page, "POST", "http://evil.example/dev/nodes/1/kill", &format!("{host}{JSON}")).0,
        421
    );
    // A wrong method or path must not kill a node. Any web page can send a GET, for example as the
    // address of an image.
    for (method, path) in
        [("GET", "1/kill"), ("POST", "1/stop"), ("POST", "9/kill"), ("POST", "1/kill/now")]
    {
        let (status, body) =
            request(&page, method, &format!("/dev/nodes/{path}"), &format!("{host}{JSON}"));
        assert!(status == 404 && body.contains("/dev/nodes"), "{method} {path}: {status} {body}");
    }
    assert_eq!(states(&page, &host), ["running"]);
}

/// Regression test: a second `quorate dev` wrote its ports into the settings of the running
/// cluster. Restarted nodes then did not find their peers.
#[test]
#[ignore = "needs server processes"]
fn a_second_cluster_in_the_same_directory_changes_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let (_dev, _) = start(1, dir.path());
    let settings = || std::fs::read_to_string(dir.path().join("n1.toml")).expect("the settings");
    let before = settings();
    let directory = dir.path().to_string_lossy().into_owned();
    let second = quorate(&["dev", "--nodes", "1", "--api-port", "0", "--data-dir", &directory]);
    second.check(
        1,
        &["err:another `quorate dev` is using", &format!("err:{directory}"), "err:--data-dir"],
    );
    assert_eq!(settings(), before);
}

/// If `quorate dev` is killed, its nodes exit too, and a new `quorate dev` can use the same data
/// immediately.
#[test]
#[ignore = "needs server processes"]
fn a_killed_cluster_starts_again_at_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let (dev, page) = start(1, dir.path());
    dev.run(&["create", "lifecycle/a"]).check(0, &[]);
    let host = format!("Host: {page}\r\n{JSON}");
    // A paused node must exit too, although it reacts to no signal except SIGKILL and SIGCONT.
    assert_eq!(request(&page, "POST", "/dev/nodes/1/pause", &host).0, 200);
    dev.end("KILL");
    let (dev, _) = start(1, dir.path());
    dev.run(&["get", "lifecycle/a"]).check(0, &["out:Init"]);
    let mut orphan =
        binary(&["server", "--attached", "--data-dir", &dir.path().join("x").to_string_lossy()]);
    let orphan = orphan.args(["--listen-api", "127.0.0.1:0", "--listen-peer", "127.0.0.1:0"]);
    let status = orphan.output().expect("it runs").status;
    assert_eq!(status.code(), Some(1), "a node without its program ends at once");
}

/// If a node is killed from outside, the web console must show it as ended and be able to restart
/// it.
#[test]
#[ignore = "needs server processes"]
fn the_console_notices_an_external_kill() {
    let dir = tempfile::tempdir().expect("a directory");
    let (_dev, page) = start(1, dir.path());
    let host = format!("Host: {page}\r\n");
    let pid = nodes(&page, &host)[0]["pid"].as_u64().expect("the node runs");
    signal(pid.try_into().unwrap(), "KILL").unwrap();
    wait_until("the node has ended", || states(&page, &host) == ["ended"]).unwrap();
    assert_eq!(request(&page, "POST", "/dev/nodes/1/start", &format!("{host}{JSON}")).0, 200);
}

/// Pausing a node must end the watch streams that it serves through the console, and must not block
/// the shutdown of the cluster.
#[test]
#[ignore = "needs server processes"]
fn a_paused_node_blocks_neither_watches_nor_shutdown() {
    let dir = tempfile::tempdir().expect("a directory");
    let (dev, page) = start(1, dir.path());
    let host = format!("Host: {page}\r\n");
    let mut reader = TcpStream::connect(&page).expect("the page listens");
    reader.write_all(format!("GET /v1/watch HTTP/1.1\r\n{host}\r\n").as_bytes()).expect("it reads");
    let mut first = [0; 12];
    reader.read_exact(&mut first).expect("it responds");
    assert_eq!(&first, b"HTTP/1.1 200");
    assert_eq!(request(&page, "POST", "/dev/nodes/1/pause", &format!("{host}{JSON}")).0, 200);
    reader.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let ended = std::io::copy(&mut reader, &mut std::io::sink());
    let waited = |error: &std::io::Error| {
        matches!(error.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut)
    };
    assert!(!ended.as_ref().is_err_and(waited), "the stream of a paused node goes on: {ended:?}");
    assert_eq!(dev.end("TERM"), Some(0));
}

/// Regression test: `quorate dev` with an invalid port failed, but created the data directory.
#[test]
fn an_invalid_port_leaves_no_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    let directory = dir.path().join("data");
    let data = directory.to_string_lossy().into_owned();
    quorate(&["dev", "--nodes", "9", "--api-port", "65530", "--data-dir", &data])
        .check(2, &["err:is too high"]);
    assert!(!directory.exists());
}

/// The cluster may have grown with `--join`, so only the first start may initialize it.
#[test]
#[ignore = "needs server processes"]
fn a_node_that_has_lost_its_data_forms_no_second_cluster() {
    let dir = tempfile::tempdir().expect("a directory");
    assert_eq!(Dev::start(1, dir.path()).end("TERM"), Some(0));
    std::fs::remove_dir_all(dir.path().join("n1")).expect("the node has stopped");

    let mut command = binary(&["dev", "--nodes", "1", "--api-port", "0", "--data-dir"]);
    let dev = Daemon::spawn(command.arg(dir.path()).env("QUORATE_LOG__LEVEL", "info")).unwrap();
    assert!(dev.wait_for_line("have lost their data").unwrap().contains("to start afresh"));
    assert!(!dev.output().unwrap().contains("bootstrapped"));
}

#[test]
#[ignore = "needs server processes"]
fn a_data_directory_keeps_its_kind_of_clock() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().to_str().expect("a plain path");
    let restart = |flag| quorate(&["dev", "--nodes=1", "--api-port=0", "--data-dir", path, flag]);
    restart("--test-clock=2019-12-31").check(2, &["err:2020 to 2199"]);
    Dev::start_with(1, dir.path(), &["--test-clock"]).end("TERM");
    restart("--quiet").check(1, &["err:start it with --test-clock"]);
    std::fs::remove_file(dir.path().join("TEST_CLOCK")).expect("the directory is marked");
    restart("--test-clock").check(1, &["err:start it without --test-clock"]);
}
