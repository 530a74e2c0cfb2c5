//! The `transcript` benchmark: one instance receives many messages, one after the other. It reports
//! what they cost in quota and for a reader, as multiples of their size.
//!
//! The last appends alternate with the first ones of another instance, so that other load on the
//! host affects both equally.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::Args;
use hyper::Method;
use hyper::body::Bytes;
use quorate_api::stream::StreamPage;
use serde_json::{Value, json};

use crate::harness::cluster::{Cluster, ClusterArgs};
use crate::harness::http::{Connection, JSON};
use crate::harness::runtime;
use crate::report::{percentile, ratio};

const ITEM_BYTES: usize = 1_000;
/// Not many more fit into a context.
const MAX_CONTEXT_ITEMS: usize = 200;

#[derive(Args)]
pub(crate) struct TranscriptArgs {
    /// Number of messages, of 1,000 bytes each
    #[arg(long, default_value_t = 10_000)]
    items: usize,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

const CHAT: &str = r#"
format = 1
version = 1
initial = "Open"
streams.transcript.items.type = "string"
context.messages = { type = "list", items.type = "string", default = [] }
events.append.payload.text.type = "string"
events.assign.payload.text.type = "string"
states.Open.on.append.append.transcript = "event.text"
states.Open.on.assign.assign.messages = "ctx.messages + [event.text]"
states.Open.on.notify = "Open"
states.Open.on.close = "Closed"
states.Closed.type = "final"
"#;

/// How a message is added.
#[derive(Copy, Clone, PartialEq, Eq)]
enum Writer {
    Caller,
    /// An append, together with an event that has no data.
    Transaction,
    Transition,
    Assignment,
}

struct Chat {
    connection: Connection,
    machine: String,
    writer: Writer,
}

pub(crate) fn measure(args: &TranscriptArgs, dir: &Path) -> Result<()> {
    ensure!(args.items >= 100, "--items must be at least 100");
    runtime()?.block_on(async {
        let cluster = Cluster::start(&args.cluster, dir)?;
        println!("{:28}  items  quota  pages    SSE  first ms  last ms  ratio", "");
        let rows = [
            ("direct appends", Writer::Caller, "", args.items),
            ("appends in transactions", Writer::Transaction, "", args.items),
            ("transitions", Writer::Transition, "", args.items),
            ("transitions, history = 100", Writer::Transition, "history = 100", args.items),
            ("a list in the context", Writer::Assignment, "", args.items.min(MAX_CONTEXT_ITEMS)),
        ];
        for (number, (label, writer, history, items)) in rows.into_iter().enumerate() {
            let machine = format!("chat{number}");
            cluster.define(&machine, &format!("machine = '{machine}'\n{history}{CHAT}")).await?;
            let connection = Connection::open(&cluster.leader().await?.address).await?;
            println!("{label:28} {}", Chat { connection, machine, writer }.run(items).await?);
        }
        Ok(())
    })
}

impl Chat {
    /// Returns the columns of a row.
    async fn run(&mut self, items: usize) -> Result<String> {
        let used_before = self.used_bytes().await?;
        self.post("", &json!({ "id": "long" })).await?;
        self.post("", &json!({ "id": "new" })).await?;
        let samples = items / 20;
        for _ in samples..items {
            self.add("long").await?;
        }
        let mut latencies_us = [Vec::new(), Vec::new()];
        for _ in 0..samples {
            latencies_us[0].push(self.add("new").await?);
            latencies_us[1].push(self.add("long").await?);
        }
        let [first, last] = latencies_us.map(|mut latencies_us| {
            latencies_us.sort_unstable();
            f64::from(percentile(&latencies_us, 500)) / 1e3
        });

        self.post("/new/proposals", &json!({ "event": "close" })).await?;
        self.send(Method::DELETE, "/new", Bytes::new()).await?;
        self.post("/long/proposals", &json!({ "event": "close" })).await?;
        let multiple = |bytes| format!("{:.2}", ratio(bytes, (items * ITEM_BYTES) as u64));
        let quota = multiple(self.used_bytes().await? - used_before);
        let (pages, events) = if self.writer == Writer::Assignment {
            (String::new(), String::new())
        } else {
            let events =
                self.send(Method::GET, "/long/streams/transcript/events", Bytes::new()).await?;
            (multiple(self.read_pages(items).await?), multiple(events.len() as u64))
        };
        let slowdown = last / first;
        Ok(format!(
            "{items:6} {quota:>6} {pages:>6} {events:>6} {first:9.2} {last:8.2} {slowdown:6.2}"
        ))
    }

    /// Adds a message, and returns the latency in microseconds.
    async fn add(&mut self, id: &str) -> Result<u32> {
        // Random text, so that the store cannot compress it away.
        let mut text = String::new();
        while text.len() < ITEM_BYTES {
            text += &format!("{:x}", quorate_client::random_id());
        }
        text.truncate(ITEM_BYTES);
        let machine = &self.machine;
        let instance = format!("/v1/machines/{machine}/instances/{id}");
        let proposal = |event| {
            (format!("{instance}/proposals"), json!({ "event": event, "data": { "text": text } }))
        };
        let (path, body) = match self.writer {
            Writer::Caller => {
                (format!("{instance}/streams/transcript"), json!({ "items": [text] }))
            }
            Writer::Transaction => {
                let steps = json!([
                    { "machine": machine, "id": id, "stream": "transcript", "items": [text] },
                    { "machine": machine, "id": id, "event": "notify" },
                ]);
                ("/v1/transactions".to_owned(), json!({ "steps": steps }))
            }
            Writer::Transition => proposal("append"),
            Writer::Assignment => proposal("assign"),
        };
        let sent = Instant::now();
        self.connection.send(Method::POST, &path, JSON, body.to_string().into()).await?;
        Ok(sent.elapsed().as_micros().try_into()?)
    }

    /// Returns the size of all pages, in bytes.
    async fn read_pages(&mut self, items: usize) -> Result<u64> {
        let mut bytes = 0;
        let mut offset = 0;
        while offset < items {
            let path = format!("/long/streams/transcript?from={offset}");
            let body = self.send(Method::GET, &path, Bytes::new()).await?;
            let page: StreamPage = serde_json::from_slice(&body)?;
            ensure!(!page.records.is_empty(), "the stream has only {offset} items");
            offset += page.records.len();
            bytes += body.len() as u64;
        }
        Ok(bytes)
    }

    async fn used_bytes(&mut self) -> Result<u64> {
        let storage = self.connection.get("/v1/storage").await?;
        storage["used_bytes"].as_u64().with_context(|| format!("no used_bytes in {storage}"))
    }

    async fn post(&mut self, path: &str, body: &Value) -> Result<Bytes> {
        self.send(Method::POST, path, body.to_string().into()).await
    }

    async fn send(&mut self, method: Method, path: &str, body: Bytes) -> Result<Bytes> {
        let path = format!("/v1/machines/{}/instances{path}", self.machine);
        self.connection.send(method, &path, JSON, body).await
    }
}
