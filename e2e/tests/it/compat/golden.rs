//! Each directory `compat/VERSION` holds a data directory and a backup that this release wrote, and
//! what it responded. Every later build must open both, and respond the same.

use std::fs;
use std::io::{BufReader, Read, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::mpsc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use quorate_e2e::{Cluster, ClusterOptions, TIMEOUT, cli, wait_until};
use ring::hmac;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::access;
use super::exchange::{Api, Exchange, Request, includes, read_head};
use super::workload::Workload;

const WEBHOOK_SECRET: [u8; 32] = [7; 32];
/// The number of webhook messages that are compared.
const MESSAGES: usize = 20;
pub(super) const SMALL_FILES: &str =
    "[limits]\nmax_command_bytes = \"16KiB\"\nsegment_bytes = \"96KiB\"\n";
const MANY_CHECKPOINTS: &str = "[limits]\nmax_command_bytes = \"16KiB\"\nsegment_bytes = \"96KiB\"\nmin_snapshot_log_bytes = \"1B\"\n";

fn releases() -> Vec<PathBuf> {
    let entries = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../compat")).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let releases: Vec<PathBuf> = paths.filter(|path| path.is_dir()).collect();
    assert!(!releases.is_empty());
    releases
}

#[test]
fn the_data_directory_of_each_release_is_served_the_same() {
    releases().iter().for_each(|release| check_data_directory(release));
}

#[test]
fn the_backup_of_each_release_is_served_the_same() {
    releases().iter().for_each(|release| check_backup(release));
}

/// `cargo xtask compat freeze` sets `QUORATE_FREEZE` to the directory of a new release.
#[test]
fn this_build_can_be_frozen() {
    let temporary = tempfile::tempdir().unwrap();
    let given = std::env::var_os("QUORATE_FREEZE").map(PathBuf::from);
    let release = given.as_deref().unwrap_or(temporary.path());
    let is_only_logged = record(release);
    assert!(is_only_logged || given.is_none(), "this host was too slow; freeze again");
    check_data_directory(release);
    check_backup(release);
}

fn check_data_directory(release: &Path) {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    copy(&release.join("data"), &data);
    succeeds(cli("", &["log", "inspect", text(&data)]));
    check(&data, release);
    access::check(&data, release, false);
}

fn check_backup(release: &Path) {
    let directory = tempfile::tempdir().unwrap();
    let (backup, data) = (release.join("cluster.backup"), directory.path().join("data"));
    succeeds(cli("", &["backup", "verify", text(&backup)]));
    succeeds(cli("", &["backup", "restore", text(&backup), "--data-dir", text(&data)]));
    check(&data, release);
    access::check(&data, release, true);
}

fn check(data: &Path, release: &Path) {
    let node = start(data, SMALL_FILES);
    let api = Api::new(&node, 0);
    api.replay(&load::<Exchange>(&release.join("exchanges.jsonl")));
    let expected = Value::from(load::<Value>(&release.join("webhook.jsonl")));
    let actual = Value::from(receive_messages(&api));
    assert!(includes(&actual, &expected), "expected {expected}\n     got {actual}");
}

/// The machine `stored` ends up in a checkpoint, and `logged` only in the log, so that a node has to
/// apply the same commands again. Returns false if a periodic checkpoint has prevented that.
fn record(release: &Path) -> bool {
    fs::create_dir_all(release).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    access::record(&data, release);
    let mut node = start(&data, MANY_CHECKPOINTS);
    let api = Api::new(&node, 0);

    let admin = Workload::new(&api, "admin");
    let century_ms = 100 * 365 * 24 * 3_600_000u64;
    admin.write(200, "PUT /v1/storage", &json!({ "feed_max_age_ms": century_ms }));
    park_an_event(&admin);
    let stored = Workload::new(&api, "stored");
    let stored_receipts = stored.populate();
    let stored_index = node.metric(0, "quorate_commit_index").unwrap();
    wait_until("the state is in a checkpoint", || {
        // A checkpoint is only due once the log has grown by the size of the last one.
        admin.write(200, "PUT /v1/storage", &json!({ "quota_bytes": 1 << 30 }));
        node.metric(0, "quorate_snapshot_index").unwrap() >= stored_index
    })
    .unwrap();

    node.reconfigure(0, SMALL_FILES).unwrap();
    let logged_index = node.metric(0, "quorate_last_index").unwrap();
    let logged = Workload::new(&api, "logged");
    let logged_receipts = logged.populate();
    let mut exchanges = stored.observe(&stored_receipts);
    exchanges.extend(logged.observe(&logged_receipts));
    let paths = ["machines", "principals", "storage", "webhooks", "webhooks/audit/parked"];
    exchanges.extend(paths.map(|path| admin.read(&format!("/v1/{path}"))));
    exchanges.push(admin.read("/v1/machines/lifecycle/instances/signed/history"));
    let is_only_logged = node.metric(0, "quorate_snapshot_index").unwrap() <= logged_index;

    node.kill(0).unwrap();
    copy(&data, &release.join("data"));
    node.start_node(0).unwrap();
    node.wait_ready(0).unwrap();
    let backup = release.join("cluster.backup");
    succeeds(node.cli(&["backup", "create", "--file", text(&backup)]));

    exchanges.extend(stored.proceed(&stored_receipts));
    exchanges.extend(logged.proceed(&logged_receipts));
    save(&release.join("exchanges.jsonl"), &exchanges);
    save(&release.join("webhook.jsonl"), &receive_messages(&api));
    is_only_logged
}

/// Leaves the webhook `audit` paused, with a parked event.
fn park_an_event(admin: &Workload<'_>) {
    let (url, _messages) = receiver("500 Internal Server Error");
    let secret = format!("whsec_{}", BASE64_STANDARD.encode(WEBHOOK_SECRET));
    let filter = json!({ "machine": "lifecycle", "state": "Running" });
    let mut webhook = json!({
        "url": url, "filter": filter, "from": "oldest", "max_attempts": 1, "secret": secret,
    });
    admin.write(200, "PUT /v1/webhooks/audit", &webhook);
    let is_parked = || admin.read("/v1/webhooks").response["webhooks"][0]["parked"] == 1;
    wait_until("the event is parked", is_parked).unwrap();
    webhook = json!({ "url": "http://audit.example/", "filter": filter, "paused": true });
    admin.write(200, "PUT /v1/webhooks/audit", &webhook);
}

/// Has the feed delivered from its start, and checks that the stored secret signs the messages.
fn receive_messages(api: &Api) -> Vec<Value> {
    let (url, messages) = receiver("204 No Content");
    let webhook = json!({ "url": url, "filter": { "machine": "stored" }, "from": "oldest" });
    let request = Request::new("PUT /v1/webhooks/audit").header("Idempotency-Key", "receive");
    let changed = api.send(request.body("application/json", webhook.to_string()));
    assert_eq!(changed.status, 200, "{changed:?}");
    let mut received: Vec<Value> = Vec::new();
    while received.len() < MESSAGES {
        let (head, body) = messages.recv_timeout(TIMEOUT).unwrap();
        let (id, time) = (header(&head, "webhook-id"), header(&head, "webhook-timestamp"));
        let key = hmac::Key::new(hmac::HMAC_SHA256, &WEBHOOK_SECRET);
        let tag = hmac::sign(&key, format!("{id}.{time}.{body}").as_bytes());
        let signature = format!("v1,{}", BASE64_STANDARD.encode(tag));
        assert_eq!(header(&head, "webhook-signature"), signature);
        // Delivery is at least once.
        if received.iter().all(|message| message["id"] != id) {
            let body: Value = serde_json::from_str(&body).unwrap();
            received.push(json!({ "id": id, "body": body }));
        }
    }
    received
}

/// Responds to every request with `status`. Returns its URL, and the heads and bodies that arrive.
fn receiver(status: &'static str) -> (String, mpsc::Receiver<(String, String)>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let (sender, messages) = mpsc::channel();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let head = read_head(&mut stream).unwrap_or_default();
            let Ok(len) = header(&head, "content-length").parse() else { continue };
            let mut body = vec![0; len];
            if stream.read_exact(&mut body).is_err() {
                continue;
            }
            let response =
                format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
            // If the node has given up on this attempt, it makes another.
            let _ = stream.get_mut().write_all(response.as_bytes());
            if sender.send((head, String::from_utf8(body).unwrap())).is_err() {
                return;
            }
        }
    });
    (url, messages)
}

fn header<'a>(head: &'a str, name: &str) -> &'a str {
    head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).unwrap_or_default()
}

fn start(data: &Path, settings: &'static str) -> Cluster {
    let data_dirs = [(0, data.to_owned())].into();
    let env = vec![cluster_token(data)];
    let options = ClusterOptions { size: 1, settings, data_dirs, env, ..Default::default() };
    Cluster::start_with(options).unwrap()
}

/// The environment variable with the cluster token of a data directory. A restore draws a new one.
pub(super) fn cluster_token(data: &Path) -> (String, String) {
    let settings = fs::read_to_string(data.join("recovered.toml")).unwrap_or_default();
    let token = settings.lines().find_map(|line| line.strip_prefix("token = "));
    ("QUORATE_CLUSTER__TOKEN".to_owned(), token.unwrap_or("golden").trim_matches('"').to_owned())
}

#[track_caller]
fn succeeds(output: anyhow::Result<Output>) {
    let output = output.unwrap();
    assert!(output.status.success(), "{output:?}");
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Leaves out empty directories, as git does.
fn copy(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        if entry.path().is_dir() {
            copy(&entry.path(), &to.join(entry.file_name()));
        } else {
            fs::create_dir_all(to).unwrap();
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

fn save(path: &Path, values: &[impl Serialize]) {
    let line = |value| serde_json::to_string(value).unwrap() + "\n";
    fs::write(path, values.iter().map(line).collect::<String>()).unwrap();
}

fn load<T: DeserializeOwned>(path: &Path) -> Vec<T> {
    let text = fs::read_to_string(path).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}
