//! The proxy variables come from the environment, so their tests need real processes.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};
use std::time::Instant;

use quorate_e2e::process::Daemon;
use quorate_e2e::{Cluster, ClusterOptions, TIMEOUT, quorate};

/// Starts a server that reports the head of each request, and does not respond. Returns its port.
fn record_requests() -> (u16, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let (sender, heads) = channel();
    std::thread::spawn(move || {
        listener.incoming().flatten().try_for_each(|stream| {
            let lines = BufReader::new(stream).lines().map_while(Result::ok);
            sender.send(lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n"))
        })
    });
    (port, heads)
}

/// Waits for a request with each of these beginnings, and fails on any other. Returns their heads.
fn expect_requests(heads: &Receiver<String>, starts: &[&str]) -> Vec<String> {
    let began = Instant::now();
    let mut seen = Vec::<String>::new();
    while !starts.iter().all(|start| seen.iter().any(|head| head.starts_with(start))) {
        let head = heads.recv_timeout(TIMEOUT.saturating_sub(began.elapsed()));
        let head = head.unwrap_or_else(|_| panic!("expected {starts:?}, but got {seen:#?}"));
        assert!(starts.iter().any(|start| head.starts_with(start)), "{head}");
        seen.push(head);
    }
    seen
}

#[test]
fn webhooks_and_traces_use_the_proxy_except_for_loopback_and_exempt_hosts() {
    let (proxy_port, proxied) = record_requests();
    let (port, direct) = record_requests();
    let proxy = format!("http://ann:secret@127.0.0.1:{proxy_port}");
    // These take precedence over `ALL_PROXY` and the lowercase variables that the host may have.
    let env = [
        ("HTTP_PROXY", proxy.as_str()),
        ("HTTPS_PROXY", proxy.as_str()),
        // This address reaches the local host, although it is not a loopback address.
        ("NO_PROXY", "0.0.0.0"),
        ("QUORATE_TRACES__ENDPOINT", "http://collector.invalid"),
        ("QUORATE_TRACES__SAMPLE_ONE_IN", "1"),
        ("OTEL_BSP_SCHEDULE_DELAY", "100"),
    ];
    let node_env = env.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let options = ClusterOptions { size: 1, env: node_env, ..ClusterOptions::default() };
    let cluster = Cluster::start_with(options).unwrap();
    assert!(cluster.cli(&["create", "lifecycle/a"]).unwrap().status.success());
    let dir = tempfile::tempdir().unwrap();
    let watch = |url: &str| {
        let mut command = Command::new(quorate().unwrap());
        command.args(["--endpoint", cluster.api(0), "watch", "--from=oldest", "--url", url]);
        command.args(["--position-file", url.rsplit('/').next().unwrap()]).current_dir(&dir);
        Daemon::spawn(command.envs(env)).unwrap()
    };
    let _watches = [
        watch("http://receiver.invalid/plain"),
        watch("https://receiver.invalid/secure"),
        watch(&format!("http://127.0.0.1:{port}/loopback")),
        watch(&format!("http://0.0.0.0:{port}/exempt")),
    ];

    let has_credentials = |head: &String| head.contains("Basic YW5uOnNlY3JldA==");
    let expected = [
        "POST http://receiver.invalid/plain ",
        "CONNECT receiver.invalid:443 ",
        "POST http://collector.invalid/v1/traces ",
    ];
    assert!(expect_requests(&proxied, &expected).iter().all(has_credentials));
    let expected = ["POST /loopback ", "POST /exempt "];
    assert!(!expect_requests(&direct, &expected).iter().any(has_credentials));
}
