//! One trace shows a proposal on all nodes. A small collector receives the spans.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Instant;

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use crate::support::{BOUND, Cluster, get, post, tell};

const INSTANCES: &str = "/v1/machines/lifecycle/instances";
/// The id of the client's span.
const CLIENT: &str = "b7ad6b7169203331";

/// A span as the collector received it.
#[derive(Clone, Debug)]
struct Span {
    /// The node that sent the span.
    from: String,
    attributes: BTreeMap<String, String>,
    span: Value,
}

impl Span {
    fn text(&self, key: &str) -> &str {
        self.span[key].as_str().unwrap_or_else(|| panic!("{key} is a text: {self:?}"))
    }

    fn time(&self, key: &str) -> u64 {
        self.text(key).parse().unwrap()
    }
}

/// Starts a fake OTLP collector. Returns its URL, and a channel that yields the spans of each export request.
async fn collector() -> (String, mpsc::Receiver<Vec<Span>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let (sender, spans) = mpsc::channel(1_024);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let sender = sender.clone();
            let take = service_fn(move |request: Request<Incoming>| {
                let sender = sender.clone();
                async move {
                    assert_eq!((request.method().as_str(), request.uri().path()), ("POST", "/v1/traces"));
                    assert_eq!(request.headers()["content-type"], "application/json");
                    let body = request.into_body().collect().await.unwrap().to_bytes();
                    drop(sender.send(decode(&serde_json::from_slice(&body).unwrap())).await);
                    Ok::<_, Infallible>(Response::new(Full::new(Bytes::from_static(b"{}"))))
                }
            });
            tokio::spawn(
                hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), take),
            );
        }
    });
    (endpoint, spans)
}

fn decode(body: &Value) -> Vec<Span> {
    let [exported] = &body["resourceSpans"].as_array().unwrap()[..] else { panic!("{body}") };
    let from = attributes(&exported["resource"])["service.instance.id"].clone();
    let spans = exported["scopeSpans"][0]["spans"].as_array().unwrap().iter();
    spans.map(|span| Span { from: from.clone(), attributes: attributes(span), span: span.clone() }).collect()
}

fn attributes(of: &Value) -> BTreeMap<String, String> {
    let text = |one: &Value| {
        one["value"]["stringValue"].as_str().or(one["value"]["intValue"].as_str()).unwrap().to_owned()
    };
    let all = of["attributes"].as_array().unwrap().iter();
    all.map(|one| (one["key"].as_str().unwrap().to_owned(), text(one))).collect()
}

#[tokio::test]
async fn one_trace_shows_a_proposal_on_all_nodes_with_its_baggage() {
    let (endpoint, mut spans) = collector().await;
    let cluster = Cluster::three_with(|config| config.traces.endpoint = Some(endpoint.clone())).await;
    assert_eq!(cluster.post(INSTANCES, r#"{"id":"a"}"#).await.0, 201, "without a trace context");
    let begin = Instant::now();
    // Retry until a trace is complete: spans can be missing if the leader changes or a node is slow.
    for attempt in 1_u128.. {
        assert!(begin.elapsed() < BOUND, "no trace is complete");
        let status = cluster.servers[0].node().wait(|status| status.leader != 0).await.unwrap();
        let follower = usize::try_from(status.leader).unwrap() % 3;
        let trace = format!("{attempt:032x}");
        let ask = post(&format!("{INSTANCES}/a/proposals"), r#"{"event":"start"}"#)
            .header("traceparent", &format!("00-{trace}-{CLIENT}-01"))
            .header("baggage", "tenant=7;ttl=1, user=ann%20b");
        let (_, answer) = cluster.check_on(follower, ask).await;
        assert!(answer.get("explain").is_none(), "{answer}");
        let mut found: Vec<Span> = Vec::new();
        let named =
            |found: &[Span], name| found.iter().filter(|span| span.text("name").starts_with(name)).count();
        while found.iter().all(|span| span.text("parentSpanId") != CLIENT) || named(&found, "leader") == 0 {
            // The leader exports all spans of a proposal in one batch, so it is enough to wait for the span "leader" and the request's span.
            let sent = tokio::time::timeout(BOUND, spans.recv()).await.unwrap().unwrap();
            found.extend(sent.into_iter().filter(|span| span.text("traceId") == trace));
        }
        if (named(&found, "leader"), named(&found, "follower")) == (1, 2) {
            return check_tree(&found, follower + 1);
        }
    }
}

/// Checks the spans of a proposal that the client sent to node `follower`.
fn check_tree(found: &[Span], follower: usize) {
    let child_of = |parent: &str| {
        let children = found.iter().filter(|span| span.text("parentSpanId") == parent).collect::<Vec<_>>();
        children.iter().for_each(|span| {
            assert!(span.time("startTimeUnixNano") <= span.time("endTimeUnixNano"), "{span:?}");
        });
        children
    };
    let [request] = child_of(CLIENT)[..] else { panic!("{found:#?}") };
    let [leader] = child_of(request.text("spanId"))[..] else { panic!("{found:#?}") };
    assert_eq!(request.text("name"), "POST /v1/machines/{machine}/instances/{id}/proposals");
    assert_eq!((&request.from, leader.text("name")), (&format!("n{follower}"), "leader"));
    assert_ne!(leader.from, request.from);
    for span in [request, leader] {
        let baggage = ["baggage.tenant", "baggage.user"].map(|key| span.attributes[key].as_str());
        assert_eq!(baggage, ["7", "ann b"], "{span:?}");
    }
    let mut steps = child_of(leader.text("spanId"))
        .into_iter()
        .map(|span| {
            assert_eq!(span.from, leader.from);
            assert!(span.time("startTimeUnixNano") >= leader.time("startTimeUnixNano"), "{found:#?}");
            (span.text("name"), span.attributes["quorate.node"].as_str())
        })
        .collect::<Vec<_>>();
    steps.sort_unstable();
    let mut others = ["n1", "n2", "n3"].into_iter().filter(|node| *node != leader.from);
    let others = [others.next().unwrap(), others.next().unwrap()];
    let names = others.map(|node| format!("follower {node}"));
    let followers = [0, 1].map(|at| (names[at].as_str(), others[at]));
    let expected = [("apply", leader.from.as_str()), followers[0], followers[1], ("log write", &leader.from)];
    assert_eq!(steps, expected, "{found:#?}");
    assert_eq!(found.len(), 6, "{found:#?}");
}

/// If the trace collector is down, the node still answers requests, and counts the spans that it could not export.
#[tokio::test]
async fn without_its_collector_a_node_serves_and_counts_the_lost_spans() {
    let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let cluster = Cluster::one_with(|config| {
        config.traces.endpoint = Some(format!("http://{closed}"));
        config.traces.sample_one_in = 1;
    })
    .await;
    assert_eq!(cluster.post(INSTANCES, r#"{"id":"a"}"#).await.0, 201);
    let begin = Instant::now();
    loop {
        let page = tell(cluster.address(), get("/metrics")).await.body;
        let page = String::from_utf8(page.to_vec()).unwrap();
        let lost = page.lines().find_map(|line| line.strip_prefix("quorate_spans_dropped_total ")).unwrap();
        if lost != "0" {
            break;
        }
        assert!(begin.elapsed() < BOUND, "{page}");
    }
}
