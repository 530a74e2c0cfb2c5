//! Batch requests and the change feed.

use std::net::SocketAddr;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::Request;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use quorate_api::feed::Start;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::tests::support::{Cluster, batch, batch_of, bounded, delete, get, post, put};

const DOOR: &str = "format=1\nmachine='door'\nversion=1\ninitial='A'\n[states.A]\n";

fn line_numbers(responses: &[Value]) -> Vec<u64> {
    responses.iter().map(|response| response["line"].as_u64().expect("a line number")).collect()
}

#[tokio::test]
async fn each_line_of_a_batch_gets_a_response_in_order() {
    let cluster = Cluster::one().await;
    let line =
        |id: &str, event: Option<&str>| json!({ "machine": "lifecycle", "id": id, "event": event });
    let mut lines = vec![line("a", None), line("a", Some("start")), line("a", Some("stop"))];
    lines.extend((0..500).map(|id| line(&id.to_string(), None)));
    lines.push(line("a", Some("reset")));
    lines.push(line("a", Some("stop")));
    let response = cluster.run_batch(0, batch(&lines)).await;
    assert_eq!(line_numbers(&response), (1..=lines.len() as u64).collect::<Vec<_>>());
    let states = [1, 2, 503, 504].map(|place: usize| response[place]["to"].as_str());
    assert_eq!(states, [Some("Running"), Some("Stopped"), Some("Init"), None]);
    assert_eq!(response[504]["code"], "no_transition");
    let key =
        |event: &str| json!({ "machine": "lifecycle", "id": "a", "event": event, "key": "k" });
    let first = cluster.run_batch(0, batch(&[key("start"), key("start"), key("stop")])).await;
    assert_eq!(
        (&first[0]["outcome"], &first[0]["index"]),
        (&json!("committed"), &first[1]["index"])
    );
    assert_eq!(first[2]["code"], "idempotency_conflict", "{first:?}");
    let text = "{\"machine\":\"lifecycle\"\n\n{\"machine\":\"lifecycle\",\"id\":\"a\",\"evnt\":\"stop\"}\r\n[]\n{\"machine\":\"lifecycle\",\"id\":\"a\",\"event\":\"stop\"}";
    let response = cluster.run_batch(0, batch_of(text)).await;
    let codes: Vec<_> = response.iter().map(|response| response["code"].as_str()).collect();
    assert_eq!(
        codes,
        [Some("invalid_argument"), Some("invalid_argument"), Some("invalid_argument"), None],
        "{response:?}"
    );
    assert_eq!(line_numbers(&response), [1, 3, 4, 5], "a blank line is counted");
    cluster.fails(post("/v1/proposals", "{}"), 415, "unsupported_media_type").await;
}

/// A reader of the feed.
struct Watch {
    body: Incoming,
    text: String,
    last: String,
}

impl Watch {
    async fn open(address: SocketAddr, query: &str) -> Watch {
        let stream = TokioIo::new(TcpStream::connect(address).await.unwrap());
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        let request =
            Request::get(format!("/v1/watch?{query}")).header("host", address.to_string());
        let response =
            sender.send_request(request.body(Empty::<Bytes>::new()).unwrap()).await.unwrap();
        assert_eq!(response.status(), 200);
        Watch { body: response.into_body(), text: String::new(), last: String::new() }
    }

    /// The next event; `None` at the end.
    async fn next(&mut self) -> Option<Value> {
        loop {
            while let Some((event, rest)) = self.text.split_once("\n\n") {
                let event = event.to_owned();
                let rest = rest.to_owned();
                self.text = rest;
                let field = |name: &str| {
                    event.lines().find_map(|line| line.strip_prefix(name)).map(str::to_owned)
                };
                self.last = field("id: ").unwrap_or(std::mem::take(&mut self.last));
                if let Some(data) =
                    field("data: ").filter(|_| field("event: ").as_deref() != Some("position"))
                {
                    return Some(serde_json::from_str(&data).unwrap());
                }
            }
            let frame = bounded(self.body.frame()).await?.unwrap();
            self.text.push_str(std::str::from_utf8(&frame.into_data().unwrap()).unwrap());
        }
    }
}

#[tokio::test]
async fn a_reader_sees_each_change_once_and_continues_on_another_node() {
    let cluster = Cluster::new(3).start().await;
    let create = async |id: &str| cluster.create("lifecycle", id).await;
    create("before").await;
    let mut watch = Watch::open(cluster.servers[1].api_address().unwrap(), "").await;
    let mut of_one = Watch::open(
        cluster.servers[2].api_address().unwrap(),
        "machine=lifecycle&id=7&state=Running",
    )
    .await;
    for id in 0..20 {
        create(&id.to_string()).await;
    }
    cluster
        .post("/v1/machines/lifecycle/instances/7/proposals", r#"{"event":"start","data":{"n":1}}"#)
        .await;
    let only = of_one.next().await.unwrap();
    assert_eq!(
        (&only["to"], &only["data"], &only["revision"]),
        (&json!("Running"), &json!({ "n": 1 }), &json!(2))
    );
    let mut seen = Vec::new();
    let mut last = String::new();
    for node in [1, 0, 2] {
        for _ in 0..7 {
            let event = watch.next().await.unwrap();
            seen.push(
                event["id"].as_str().unwrap_or_else(|| panic!("{event} after {seen:?}")).to_owned(),
            );
        }
        last = watch.last;
        watch = Watch::open(cluster.servers[node].api_address().unwrap(), &format!("from={last}"))
            .await;
    }
    let expected: Vec<String> = (0..20).chain([7]).map(|id| id.to_string()).collect();
    assert_eq!(seen, expected);

    let (epoch, log) = last.split_once('-').unwrap();
    let other = format!("{:016x}-{log}", u64::from_str_radix(epoch, 16).unwrap() ^ 1);
    for (from, code) in [
        (other, (410, "compacted")),
        (format!("{epoch}-1.0"), (410, "compacted")),
        // A restore may have undone the end of an epoch.
        (format!("{epoch}-99999.0"), (410, "compacted")),
        ("1.0".to_owned(), (400, "invalid_argument")),
    ] {
        let (status, problem) = cluster.get(&format!("/v1/watch?from={from}")).await;
        assert_eq!((status, problem["code"].as_str().unwrap()), code, "{from}");
    }
}

#[tokio::test]
async fn a_watch_with_a_condition_reports_departures_without_their_data() {
    let cluster = Cluster::one().await;
    let query =
        "machine=lifecycle&state=Init&where=id!=$id&where_params=%7B%22id%22:%22a%22%7D&departures";
    let mut watch = Watch::open(cluster.servers[0].api_address().unwrap(), query).await;
    for id in ["a", "b"] {
        cluster.create("lifecycle", id).await;
        let path = format!("/v1/machines/lifecycle/instances/{id}/proposals");
        cluster.post(&path, r#"{"event":"start","data":{"n":1}}"#).await;
    }
    for departed in [None, Some(&json!(true))] {
        let event = watch.next().await.unwrap();
        assert_eq!(
            (&event["id"], event.get("departed"), event.get("data")),
            (&json!("b"), departed, None)
        );
    }
    for query in ["departures", "machine=lifecycle&where=now==0", "machine=lifecycle&where=7"] {
        assert_eq!(cluster.check(get(&format!("/v1/watch?{query}"))).await.0, 400, "{query}");
    }
}

#[tokio::test]
async fn a_filter_with_an_unknown_machine_or_state_is_refused() {
    let cluster = Cluster::one().await;
    for (query, expected, suggestion) in [
        ("machine=lifecicle", (404, "machine_not_found"), "lifecycle"),
        ("machine=lifecycle&state=Runing", (400, "invalid_argument"), "Running"),
        ("state=Runing", (400, "invalid_argument"), "Running"),
    ] {
        let (status, problem) = cluster.check(get(&format!("/v1/watch?{query}"))).await;
        assert_eq!((status, problem["code"].as_str().unwrap_or_default()), expected, "{query}");
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.ends_with(&format!("did you mean {suggestion:?}?")), "{detail}");
    }
}

#[tokio::test]
async fn a_watch_can_resume_after_its_machine_was_deleted() {
    let cluster = Cluster::one().await;
    let address = cluster.servers[0].api_address().unwrap();
    let mut watch = Watch::open(address, "").await;
    cluster.define("door", DOOR).await;
    assert_eq!(watch.next().await.unwrap()["outcome"], "defined");
    assert_eq!(cluster.check(delete("/v1/machines/door")).await.0, 200);

    let mut resumed = Watch::open(address, &format!("machine=door&from={}", watch.last)).await;
    assert_eq!(resumed.next().await.unwrap()["outcome"], "deleted");
}

/// A new reader can get the same event twice, from the stored feed and from its queue of live
/// events. It must return the event only once.
#[tokio::test]
#[ignore = "needs a long run"]
async fn readers_that_begin_while_events_arrive_see_each_event_once() {
    let cluster = Cluster::one().await;
    let address = cluster.address();
    let create = async |ids: std::ops::Range<u32>| {
        let lines = ids.map(|id| json!({ "machine": "lifecycle", "id": id.to_string() }));
        cluster.run_batch(0, batch(&lines.collect::<Vec<_>>())).await
    };
    let mut first = Watch::open(address, "").await;
    create(0..1).await;
    first.next().await.unwrap();
    let from = format!("from={}", first.last);
    let mut readers = Vec::new();
    for part in 0..40 {
        let from = from.clone();
        readers.push(tokio::spawn(async move {
            let mut watch = Watch::open(address, &from).await;
            let mut seen = Vec::new();
            while seen.len() < 400 {
                seen.push(watch.next().await.unwrap()["id"].as_str().unwrap().to_owned());
            }
            seen
        }));
        create(10 * part + 1..10 * part + 11).await;
    }
    let expected: Vec<_> = (1..=400).map(|id| id.to_string()).collect();
    for reader in readers {
        assert_eq!(reader.await.unwrap(), expected);
    }
}

/// Regression test: a batch line above the size limit was accepted if the network chunk that
/// exceeded the limit also completed the line.
#[tokio::test]
async fn a_long_line_is_refused_alone_and_the_last_line_needs_no_line_end() {
    let limit = 4_096;
    let cluster = Cluster::one_with(|config| config.limits.max_body_bytes = limit).await;
    let line = |id: &str, bytes: usize| {
        let line = json!({ "machine": "lifecycle", "id": id }).to_string();
        " ".repeat(bytes - line.len()) + &line
    };
    let text =
        [line("a", limit), line("b", limit + 1), line("c", 300_000), line("d", 50)].join("\n");
    let response = cluster.run_batch(0, batch_of(&text)).await;
    let words: Vec<&Value> = response
        .iter()
        .map(|response| response.get("code").unwrap_or(&response["outcome"]))
        .collect();
    assert_eq!(json!(words), json!(["created", "too_large", "too_large", "created"]));
    assert_eq!(line_numbers(&response), [1, 2, 3, 4]);
}

/// Regression test: after a proposal in a batch timed out, the server still sent the later
/// proposals for the same instance. If the client then retried the first proposal, the proposals
/// were applied out of order.
#[tokio::test]
#[ignore = "needs a long run"]
async fn no_line_overtakes_an_undecided_line_of_its_instance() {
    let mut cluster = Cluster::new(2).start().await;
    cluster.stop_node(2).await;
    // The first 128 lines are one proposal, and so share its fate.
    let ids = std::iter::repeat_n("a", 128).chain(["a", "b", "a"]);
    let lines: Vec<_> =
        ids.map(|id| json!({ "machine": "lifecycle", "id": id }).to_string()).collect();
    let ask = get("/v1/proposals?timeout=2s")
        .method("POST")
        .header("content-type", "application/x-ndjson");
    let response = cluster.run_batch(0, ask.body(lines.join("\n"))).await;
    let is_unsent =
        |response: &Value| response["code"] == "not_ready" && response["applied"] == "no";
    assert_eq!(
        response.iter().map(is_unsent).collect::<Vec<_>>(),
        [vec![false; 128], vec![true, false, true]].concat(),
        "{response:?}"
    );
}

const COUNTER: &str = r#"format = 1
machine = "counter"
version = 1
initial = "On"
context.count = { type = "int", default = 0 }
[states.On]
on.add = { target = "On", assign.count = "ctx.count + 1" }
"#;

/// Starts one node with the instance `counter/a`.
async fn with_counter() -> Cluster {
    let cluster = Cluster::one().await;
    cluster.define("counter", COUNTER).await;
    assert_eq!(cluster.post("/v1/machines/counter/instances", r#"{"id":"a"}"#).await.0, 201);
    cluster
}

/// Sends `add` to `counter/a`, each time with `bytes` of data.
async fn add(cluster: &Cluster, times: usize, bytes: usize) {
    let data = json!({ "text": "x".repeat(bytes) });
    let line = json!({ "machine": "counter", "id": "a", "event": "add", "data": data });
    let responses = cluster.run_batch(0, batch(&vec![line; times])).await;
    assert!(responses.iter().all(|response| response["outcome"] == "committed"), "{responses:?}");
}

#[tokio::test]
async fn a_watch_starts_at_a_list_at_a_time_or_at_the_oldest_event_and_shows_contexts() {
    let cluster = with_counter().await;
    let history =
        async || cluster.get("/v1/machines/counter/instances/a/history").await.1["records"].clone();
    // Until an event has a later time than the creation.
    while {
        add(&cluster, 1, 0).await;
        let records = history().await;
        records[0]["time_ms"] == records.as_array().unwrap().last().unwrap()["time_ms"]
    } {}
    let list = cluster.get("/v1/machines/counter/instances").await.1;
    assert_eq!(list["position"], cluster.get("/v1/machines/counter/count").await.1["position"]);
    let count = list["instances"][0]["revision"].as_u64().unwrap() - 1;
    add(&cluster, 1, 0).await;
    let last_listed = &history().await[usize::try_from(count).unwrap()];
    assert_eq!(last_listed["context"], json!({ "count": count }));

    let time = Start::TimeMs(last_listed["time_ms"].as_u64().unwrap()).to_string();
    for (from, count) in
        [(list["position"].as_str().unwrap(), count + 1), (&time, count), ("oldest", 0)]
    {
        let mut watch =
            Watch::open(cluster.address(), &format!("machine=counter&id=a&from={from}")).await;
        assert_eq!(watch.next().await.unwrap()["context"], json!({ "count": count }), "{from}");
    }
    assert_eq!(cluster.get("/v1/watch?machine=countr&from=oldest").await.0, 404);
}

#[tokio::test]
async fn a_full_feed_stops_only_the_readers_of_the_machine_that_has_filled_it() {
    let cluster = with_counter().await;
    let limit = put("/v1/storage", r#"{"feed_max_bytes":100000}"#);
    assert_eq!(cluster.check(limit).await.0, 200);
    let create = async |id: &str| cluster.create("lifecycle", id).await;
    let list = cluster.get("/v1/machines/lifecycle/count").await.1;
    let before = list["position"].as_str().unwrap();
    let mut live = Watch::open(cluster.address(), "machine=lifecycle").await;
    create("before").await;
    add(&cluster, 100, 10_000).await;
    create("after").await;

    let mut resumed =
        Watch::open(cluster.address(), &format!("machine=lifecycle&from={before}")).await;
    for id in ["before", "after"] {
        for event in [live.next().await.unwrap(), resumed.next().await.unwrap()] {
            assert_eq!(event["id"], id, "{event}");
        }
    }

    for query in [format!("from={before}"), "machine=counter&from=2000-01-01T00:00:00Z".to_owned()]
    {
        assert_eq!(
            cluster.get(&format!("/v1/watch?{query}")).await.1["code"],
            "compacted",
            "{query}"
        );
    }
    let mut watch = Watch::open(cluster.address(), "machine=counter&from=oldest").await;
    let oldest = watch.next().await.unwrap()["revision"].as_u64().unwrap();
    assert!((85..100).contains(&oldest), "{oldest}");
    let history = cluster.get("/v1/machines/counter/instances/a/history?limit=1").await.1;
    assert_eq!(history["records"][0]["revision"], 1, "the history outlives the feed");
}
