//! A purged instance leaves every response, every file and every new backup.

use std::path::Path;

use quorate_e2e::{Cluster, ClusterOptions, Server, http};
use serde_json::{Value, json};

use super::support::{
    define, feed, files_with, noise, now_ms, run, send, wait_for_backup, wait_until,
};

const CUSTOMER: &str = r#"
format = 1
machine = "customer"
version = 1
initial = "Checking"
indexes = ["ctx.name"]
[context]
name = { type = "string" }
notes = { type = "string", default = "" }
[events.note.payload]
text = { type = "string" }
[states.Checking]
invoke = { task = "check", onDone = "Active" }
[states.Active]
on.note = { assign = { notes = "event.text" } }
on.mail = "Mailing"
[states.Mailing]
invoke = { task = "mail", input = { to = "ctx.name" }, onDone = "Active" }
[tasks.check]
output = { report = { type = "string" } }
[tasks.mail]
input = { to = { type = "string" } }
"#;
const CUSTOMERS: &str = "/v1/machines/customer/instances";

/// Texts that occur only in one place: the context, the data of an event, the output of a task, and
/// a rejection. The second is long enough to be stored apart from its event.
fn markers(seed: usize) -> [String; 4] {
    let text =
        |offset, len| noise(seed + offset, len).replace(|it: char| !it.is_alphanumeric(), "x");
    [text(0, 128), text(1, 3_000), text(2, 200), text(3, 128)]
}

fn post(api: &str, path: &str, key: &str, body: &Value) -> String {
    let headers = [("Content-Type", "application/json"), ("Idempotency-Key", key)];
    http::request(api, "POST", path, &headers, &body.to_string()).unwrap()
}

fn poll(api: &str, id: &str, task: &str) -> String {
    let body = json!({ "worker": "w", "tasks": [task] });
    post(api, "/v1/machines/customer/tasks/poll", &format!("{id}-{task}"), &body)
}

/// Sends the requests of one customer. Repeating them returns the cached replies.
fn live(api: &str, id: &str, [name, note, report, field]: &[String; 4]) -> String {
    let propose = |key: &str, body: Value| {
        post(api, &format!("{CUSTOMERS}/{id}/proposals"), &format!("{id}-{key}"), &body)
    };
    let mut responses = post(api, CUSTOMERS, id, &json!({ "id": id, "context": { "name": name } }));
    let polled = poll(api, id, "check");
    let body: Value = serde_json::from_str(polled.split_once("\r\n\r\n").unwrap().1).unwrap();
    if let Some(lease) = body["tasks"][0].get("lease") {
        let done = json!({ "lease": lease, "action": "complete", "output": { "report": report } });
        let path = "/v1/machines/customer/tasks/report";
        responses += &send(api, "POST", path, &json!({ "reports": [done] }).to_string()).1;
    }
    responses += &polled;
    responses += &propose("note", json!({ "event": "note", "data": { "text": note } }));
    responses += &propose("bad", json!({ "event": "note", "data": { "text": "", field: 1 } }));
    responses += &propose("mail", json!({ "event": "mail" }));
    responses + &poll(api, id, "mail")
}

/// Everything that a node can say about customers.
async fn everything(api: &str) -> String {
    let paths = [
        format!("{CUSTOMERS}?context=true"),
        format!("{CUSTOMERS}/gone"),
        format!("{CUSTOMERS}/gone/history"),
        "/v1/machines/customer/histories".to_owned(),
        "/v1/machines/customer/tasks?task=mail".to_owned(),
        "/v1/events?limit=1000".to_owned(),
    ];
    let responses: String = paths.iter().map(|path| send(api, "GET", path, "").1).collect();
    responses + &Value::from(feed(api).await).to_string()
}

fn count_in(text: &str, markers: &[String]) -> usize {
    markers.iter().filter(|marker| text.contains(&marker[..32])).count()
}

fn count_in_files(path: &Path, markers: &[String]) -> usize {
    markers.iter().filter(|marker| !files_with(path, marker).is_empty()).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purged_instance_is_in_no_response_no_file_and_no_new_backup() {
    let archive = tempfile::tempdir().unwrap();
    let backups = tempfile::tempdir().unwrap();
    let url = archive.path().to_str().unwrap();
    let env = [("QUORATE_BACKUP__URL", url), ("QUORATE_BACKUP__INTERVAL", "200ms")];
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let mut cluster =
        Cluster::start_with(ClusterOptions { env, ..ClusterOptions::default() }).unwrap();
    let api = &cluster.api(0).to_owned();
    let endpoints = &cluster.endpoints();
    define(api, "customer", CUSTOMER);
    let (gone, kept) = (markers(10), markers(20));
    let responses = live(api, "gone", &gone);
    assert!(responses.contains(&gone[0]) && responses.contains(&gone[3][..32]), "{responses}");
    live(api, "kept", &kept);

    // The data is everywhere, so the searches below can find it.
    let backup = |name: &str| {
        let path = backups.path().join(name);
        run(endpoints, &["backup", "create", "--file", path.to_str().unwrap()]);
        path
    };
    run(endpoints, &["storage", "verify"]);
    assert_eq!(count_in(&everything(api).await, &gone), 4);
    assert_eq!(count_in_files(&backup("before"), &gone), 4);
    for directory in ["wal", "state"] {
        assert_eq!(count_in_files(&cluster.data_dir(1).join(directory), &gone), 4);
    }
    wait_for_backup(&cluster);
    let before_ms = now_ms();
    wait_for_backup(&cluster);

    // Node 3 misses both the purge and the compaction.
    cluster.kill(2).unwrap();
    run(endpoints, &["delete", "customer/gone", "--purge", "--force", "--reason", "erasure"]);
    for node in 0..2 {
        let said = everything(cluster.api(node)).await + &live(cluster.api(node), "gone", &gone);
        assert_eq!((count_in(&said, &gone), count_in(&said, &kept)), (0, 4), "{said}");
    }
    let events = feed(endpoints).await;
    let [purge] = &events.iter().filter(|it| it["id"] == "gone").collect::<Vec<_>>()[..] else {
        panic!("the retries were not applied again, and one event is left: {events:?}");
    };
    assert_eq!((&purge["outcome"], &purge["purged"]), (&json!("deleted"), &json!(true)));

    assert!(!cluster.cli(&["storage", "compact"]).unwrap().status.success(), "a node is missing");
    cluster.start_node(2).unwrap();
    cluster.wait_ready(2).unwrap();
    wait_until("node 3 has caught up with the compaction", || {
        count_in_files(&cluster.data_dir(2), &gone) == 0
    });
    for path in [cluster.data_dir(0), cluster.data_dir(1), backup("after")] {
        let holders: Vec<_> = gone.iter().flat_map(|marker| files_with(&path, marker)).collect();
        assert!(holders.is_empty(), "{holders:?}");
        assert_eq!(count_in_files(&path, &kept), 4);
    }
    for node in 0..3 {
        assert_eq!(count_in(&cluster.log_text(node).unwrap(), &gone), 0);
    }

    // A restore to a time before the purge repeats it.
    wait_for_backup(&cluster);
    let time = std::time::UNIX_EPOCH + std::time::Duration::from_millis(before_ms);
    let restored =
        Server::restore(&[], url, &["--to", &humantime::format_rfc3339_millis(time).to_string()])
            .unwrap();
    let said = everything(&restored.api).await;
    assert_eq!((count_in(&said, &gone), count_in(&said, &kept)), (0, 4), "{said}");
}
