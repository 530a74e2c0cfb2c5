//! Checks that the Rust, Python and TypeScript clients behave alike, even when the leader is
//! killed, and that their README examples print the documented output. The tests control each
//! non-Rust client through a small driver program, which reads calls as JSON lines.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use quorate_api::batch::Mutation;
use quorate_api::feed::{EventFilter, Start};
use quorate_api::proposal::{Expect, Propose};
use quorate_api::take::Take;
use quorate_client::{
    ClientConfig, ClientError, DefinitionFormat, Endpoint, ListQuery, RequestId, Watch,
    WriteOptions,
};
use quorate_e2e::fault::process::signal;
use quorate_e2e::{Cluster, http};
use serde::Serialize;
use serde_json::{Value, json};

use crate::workload::load::connect_with_retries;

const JOB: &str = r#"
format = 1
machine = "job"
version = 1
initial = "Queued"
context.url = { type = "string" }
[states.Queued]
on.start = "Running"
[states.Running]
on.finish = "Done"
[states.Done]
type = "final"
"#;

fn directory(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../clients").join(name)
}

/// The client library under test: the Rust client in this process, or the Python or TypeScript
/// client in a child process.
pub(crate) enum Driver {
    Rust(quorate_client::Client, Box<Option<Watch>>),
    Other(Child, ChildStdin, BufReader<ChildStdout>),
}

impl Driver {
    pub(crate) fn start(language: &str, endpoints: &str) -> Driver {
        let (program, script) = match language {
            "rust" => return Driver::Rust(connect_with_retries(endpoints), Box::default()),
            "python" => ("python3", "driver.py"),
            _ => ("node", "driver.js"),
        };
        let mut command = Command::new(program);
        command.arg(script).current_dir(directory(language)).env("QUORATE_ENDPOINTS", endpoints);
        let started = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = started.unwrap_or_else(|error| panic!("cannot run {program}: {error}"));
        let (stdin, stdout) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
        Driver::Other(child, stdin, BufReader::new(stdout))
    }

    /// Makes a call through the client. Returns the response, or `{"code", "applied"}` for an
    /// error.
    pub(crate) async fn call(&mut self, call: &str, mut fields: Value) -> Value {
        let (_, stdin, stdout) = match self {
            Driver::Rust(client, watch) => return call_rust(client, watch, call, &fields).await,
            Driver::Other(child, stdin, stdout) => (child, stdin, stdout),
        };
        fields["call"] = call.into();
        writeln!(stdin, "{fields}").unwrap();
        let mut line = String::new();
        stdout.read_line(&mut line).unwrap();
        let response: Value =
            serde_json::from_str(&line).unwrap_or_else(|_| panic!("{call} returned {line:?}"));
        response.get("result").or(response.get("error")).cloned().unwrap()
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if let Driver::Other(child, ..) = self {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn to_json<T: Serialize>(response: Result<T, ClientError>) -> Value {
    match response {
        Ok(response) => serde_json::to_value(response).unwrap(),
        Err(ClientError::Refused { problem, .. }) => {
            json!({ "code": problem.code, "applied": problem.applied })
        }
        Err(error) => json!({ "detail": error.to_string(), "applied": error.applied() }),
    }
}

async fn call_rust(
    client: &mut quorate_client::Client,
    watch: &mut Option<Watch>,
    call: &str,
    args: &Value,
) -> Value {
    let text = |name: &str| args[name].as_str().unwrap_or_default().to_owned();
    let (machine, id, event) =
        (text("machine"), text("id"), args["event"].as_str().map(str::to_owned));
    let key = args["key"].as_str().map(|key| RequestId::Key(key.to_owned()));
    let options = WriteOptions::default().with_request_id(key.unwrap_or_else(RequestId::random));
    match call {
        "connect" => {
            let endpoints = Endpoint::parse_list(&text("endpoints")).unwrap();
            let call_timeout = args["timeout_ms"].as_u64().map(Duration::from_millis);
            let mut config = ClientConfig::new(endpoints);
            config.call_timeout = call_timeout;
            *watch = None;
            *client = quorate_client::Client::new(config).unwrap();
            Value::Null
        }
        "apply" => {
            to_json(client.raw().apply(&machine, DefinitionFormat::Toml, text("definition")).await)
        }
        "create" => {
            let create =
                serde_json::from_value(json!({ "id": id, "context": args["context"] })).unwrap();
            to_json(client.raw().create(&machine, &create, &options).await)
        }
        "propose" => {
            let lease = args["lease"].as_str().map(|lease| lease.parse().unwrap());
            let expect = Expect { revision: args["revision"].as_u64(), lease, ..Expect::default() };
            let expect = Some(expect).filter(|expect| *expect != Expect::default());
            let propose = Propose {
                event,
                expect,
                data: args["data"].as_object().cloned(),
                ..Propose::default()
            };
            to_json(client.raw().propose(&machine, &id, &propose, &options).await)
        }
        "propose_all" => {
            let mut lines: Vec<Mutation> = serde_json::from_value(args["lines"].clone()).unwrap();
            for (number, line) in lines.iter_mut().enumerate() {
                line.key = Some(format!("{machine}-{number}"));
            }
            to_json(client.raw().propose_all(&lines).await)
        }
        "get" => to_json(client.raw().instance(&machine, &id).await),
        "list" => {
            let query = ListQuery::default().with_state(text("state")).with_limit(1_000);
            to_json(client.raw().list(&machine, &query).await.map(|page| page.instances))
        }
        "count" => to_json(client.count(&machine).await.map(|count| count.states)),
        "position" => to_json(client.count(&machine).await.map(|count| count.position)),
        "take" => {
            let take = Take {
                state: text("state"),
                event: event.unwrap(),
                max: args["max"].as_u64().map(|max| max.try_into().unwrap()),
                ..Take::default()
            };
            let wait = std::time::Duration::from_millis(args["wait_ms"].as_u64().unwrap());
            let taken = to_json(client.raw().take(&machine, &take, wait, &options).await);
            match taken["outcome"].as_str() {
                Some("none") => json!([]),
                Some("taken") => taken["instances"].clone(),
                _ => taken,
            }
        }
        "watch" => {
            let filter = EventFilter { machine: Some(machine), ..EventFilter::default() };
            let position: Start = text("position").parse().unwrap();
            let watch = watch.get_or_insert_with(|| client.raw().watch_from(filter, position));
            let mut events = Vec::new();
            for _ in 0..args["count"].as_u64().unwrap() {
                events.push(to_json(watch.next().await));
            }
            events.into()
        }
        other => panic!("no call {other}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rust_client_survives_leader_kills() {
    check_client("rust").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python3"]
async fn the_python_client_survives_leader_kills() {
    check_client("python").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs node"]
async fn the_typescript_client_survives_leader_kills() {
    check_client("typescript").await;
}

async fn check_client(language: &str) {
    let mut cluster = Cluster::start(3).unwrap();
    check_operations(&mut Driver::start(language, &cluster.endpoints()), &mut cluster).await;
}

/// Regression test: when the leader stopped during `propose_all`, the result was too short, or its
/// items were out of order.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python3 and node"]
async fn a_batch_has_one_result_per_line_when_the_leader_stops_or_pauses() {
    for language in ["rust", "python", "typescript"] {
        for fault in ["TERM", "STOP"] {
            let cluster = Cluster::start(3).unwrap();
            let leader = cluster.leader().unwrap();
            let endpoints = [0, 1, 2].map(|step| cluster.endpoint((leader + step) % 3)).join(",");
            let mut client = Driver::start(language, &endpoints);
            // The lines of one instance are applied one after the other, so the batch lasts long
            // enough for the fault.
            let events =
                [None].into_iter().chain(["start", "stop", "reset"].map(Some).into_iter().cycle());
            let line = |event| {
                (0..10).map(move |id| json!({ "machine": "lifecycle", "id": id.to_string(), "event": event }))
            };
            let lines: Vec<Value> = events.take(250).flat_map(line).collect();
            let (api, pid) = (cluster.api(leader).to_owned(), cluster.pid(leader).unwrap());
            let injector = std::thread::spawn(move || {
                while !http::is_ok(&api, "/v1/machines/lifecycle/instances/9") {
                    std::thread::sleep(Duration::from_millis(2));
                }
                signal(pid, fault).unwrap();
            });
            let results = client.call("propose_all", json!({ "lines": lines })).await;
            let results =
                results.as_array().unwrap_or_else(|| panic!("{language}, {fault}: {results}"));
            assert_eq!(results.len(), lines.len(), "{language}, {fault}");
            for (number, (result, line)) in results.iter().zip(&lines).enumerate() {
                let expected = (&line["event"], &json!(number / 10 + 1));
                assert_eq!(
                    (&result["event"], &result["revision"]),
                    expected,
                    "{language}, {fault}: {result}"
                );
            }
            injector.join().unwrap();
        }
    }
}

/// Runs the checks that the client of each language must pass.
async fn check_operations(client: &mut Driver, cluster: &mut Cluster) {
    let applied = client.call("apply", json!({ "machine": "job", "definition": JOB })).await;
    assert_eq!(applied["created"], true, "{applied}");
    let create = |id: usize| json!({ "machine": "job", "id": id.to_string(), "context": { "url": "u" }, "key": format!("k{id}") });
    let position = client.call("position", json!({ "machine": "job" })).await;
    for id in 0..30 {
        if id == 10 {
            let leader = cluster.leader().unwrap();
            cluster.kill(leader).unwrap();
        }
        let created = client.call("create", create(id)).await;
        assert_eq!(
            (&created["outcome"], &created["id"]),
            (&json!("created"), &json!(id.to_string())),
            "{created}"
        );
        if id % 10 == 5 {
            assert_eq!(
                client.call("create", create(id)).await,
                created,
                "the same key gets the same response"
            );
        }
    }
    let rejected =
        client.call("propose", json!({ "machine": "job", "id": "1", "event": "finish" })).await;
    assert_eq!(
        (&rejected["outcome"], &rejected["code"]),
        (&json!("rejected"), &json!("no_transition"))
    );
    let conflict = json!({ "machine": "job", "id": "1", "event": "start", "revision": 7 });
    assert_eq!(client.call("propose", conflict).await["code"], "conflict");
    let unknown = client.call("get", json!({ "machine": "jobs", "id": "1" })).await;
    assert_eq!(unknown, json!({ "code": "machine_not_found", "applied": "no" }));
    let taken = client
        .call(
            "take",
            json!({ "machine": "job", "state": "Queued", "event": "start", "wait_ms": 5000 }),
        )
        .await;
    assert_eq!((&taken[0]["id"], &taken[1]), (&json!("0"), &Value::Null), "{taken}");
    let nothing =
        json!({ "machine": "job", "state": "Running", "event": "finish", "wait_ms": 0, "max": 5 });
    assert_eq!(client.call("take", nothing.clone()).await[0]["id"], "0");
    assert_eq!(client.call("take", nothing).await, json!([]));
    let late =
        json!({ "machine": "job", "id": "0", "event": "finish", "lease": taken[0]["lease"] });
    assert_eq!(client.call("propose", late).await["code"], "lease_lost");
    let line = |id: usize| json!({ "machine": "job", "id": id.to_string(), "event": "start" });
    let lines: Vec<Value> = (0..20).map(line).collect();
    let responses = client.call("propose_all", json!({ "machine": "job", "lines": lines })).await;
    let outcomes: Vec<_> =
        responses.as_array().unwrap().iter().map(|response| &response["outcome"]).collect();
    assert_eq!(
        (outcomes.len(), outcomes[0], outcomes[19]),
        (20, &json!("rejected"), &json!("committed"))
    );
    let rows = client.call("list", json!({ "machine": "job", "state": "Running" })).await;
    assert_eq!(rows.as_array().unwrap().len(), 19);
    let counts = client.call("count", json!({ "machine": "job" })).await;
    assert_eq!(
        (&counts["Queued"], &counts["Running"], &counts["Done"]),
        (&json!(10), &json!(19), &json!(1))
    );

    // The watch must deliver each change once and in order, even if its node dies in between.
    let mut watch = async |count: u64| {
        let events = client
            .call("watch", json!({ "machine": "job", "position": position, "count": count }))
            .await;
        events.as_array().unwrap_or_else(|| panic!("{events}")).clone()
    };
    let mut events = watch(20).await;
    for node in 0..3 {
        let _ = cluster.start_node(node);
    }
    let leader = cluster.leader().unwrap();
    cluster.kill(leader).unwrap();
    events.extend(watch(31).await);
    let mut positions: Vec<_> =
        events.iter().map(|event| event["position"].as_str().unwrap()).collect();
    let created = events.iter().filter(|event| event["outcome"] == "created").count();
    positions.dedup();
    assert_eq!((events.len(), positions.len(), created), (51, 51, 30), "{events:?}");
    assert_eq!(events[0]["context"]["url"], "u", "{events:?}");
}

#[test]
#[ignore = "needs python3 and node"]
fn the_readme_examples_print_the_documented_output() {
    for (language, program, name) in
        [("python", "python3", "example.py"), ("typescript", "node", "example.mjs")]
    {
        let mut cluster = Cluster::start(1).unwrap();
        cluster.wait_ready(0).unwrap();
        let page = std::fs::read_to_string(directory(language).join("README.md")).unwrap();
        let mut blocks =
            page.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap().1);
        let (example, expected) = (blocks.next().unwrap(), blocks.next().unwrap());
        let example = example.replace("127.0.0.1:7480", &cluster.endpoint(0));
        let module = format!("\"{}\"", directory(language).join("quorate.js").display());
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(name);
        std::fs::write(&file, example.replace("\"quorate\"", &module)).unwrap();
        let output =
            Command::new(program).arg(&file).env("PYTHONPATH", directory(language)).output();
        let output = output.unwrap_or_else(|error| panic!("cannot run {program}: {error}"));
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert_eq!(stdout, expected, "{}", String::from_utf8_lossy(&output.stderr));
    }
}
