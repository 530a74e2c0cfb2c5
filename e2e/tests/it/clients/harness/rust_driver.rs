//! The driver of the Rust client. It has one more call than the others, `histories`, with which the
//! tests check their results.

use std::collections::HashMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_api::batch::Mutation;
use quorate_api::feed::Start;
use quorate_client::{
    Accepted, Client, ClientConfig, ClientError, ClientTls, Endpoint, Job, Token, Watch, Worker,
};
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::driver::Output;

/// Starts a driver, which ends when the sender is dropped.
pub(super) fn start(output: Arc<Output>) -> mpsc::Sender<Value> {
    let (sender, mut calls) = mpsc::channel::<Value>(64);
    let driver = Arc::new(RustDriver { output, ..RustDriver::default() });
    let serve = async move {
        while let Some(args) = calls.recv().await {
            let cancelled = driver.cancellation(&args["ref"]);
            let driver = Arc::clone(&driver);
            tokio::spawn(async move {
                let mut response = match cancelled.run_until_cancelled(driver.call(&args)).await {
                    Some(Ok(result)) => json!({ "result": result }),
                    Some(Err(error)) => json!({ "error": describe(&error) }),
                    None => json!({ "error": { "cancelled": true } }),
                };
                response["ref"] = args["ref"].clone();
                driver.output.push(response);
            });
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    std::thread::spawn(move || runtime.block_on(serve));
    sender
}

#[derive(Default)]
struct RustDriver {
    output: Arc<Output>,
    client: Mutex<Option<Client>>,
    watch: tokio::sync::Mutex<Option<Watch>>,
    cancellations: Mutex<HashMap<u64, CancellationToken>>,
    worker: Mutex<Option<Worker>>,
    /// Resumes the handler of each job that is held.
    held: Mutex<HashMap<String, oneshot::Sender<()>>>,
}

/// Writes an event when a handler ends. The worker cancels a handler by dropping it.
struct HandlerEnd<'a> {
    output: &'a Output,
    event: &'static str,
    id: &'a str,
}

impl Drop for HandlerEnd<'_> {
    fn drop(&mut self) {
        self.output.push(json!({ "event": self.event, "id": self.id }));
    }
}

impl RustDriver {
    fn cancellation(&self, reference: &Value) -> CancellationToken {
        self.cancellations.lock().unwrap().entry(reference.as_u64().unwrap()).or_default().clone()
    }

    async fn call(self: &Arc<Self>, args: &Value) -> Result<Value, ClientError> {
        let text = |name: &str| args[name].as_str().unwrap_or_default();
        if text("call") == "connect" {
            *self.client.lock().unwrap() = Some(connect(args));
            *self.watch.lock().await = None;
            return Ok(Value::Null);
        }
        let client = self.client.lock().unwrap().clone().unwrap();
        let (machine, id) = (text("machine"), text("id"));
        Ok(match text("call") {
            "apply" => json!(client.apply(machine, text("definition")).await?),
            "create" => {
                let mut create = client.create(machine, args["context"].clone());
                if let Some(key) = args["key"].as_str() {
                    create = create.key(key);
                }
                if !id.is_empty() {
                    create = create.id(id);
                }
                json!(Accepted::Created(create.await?))
            }
            "propose" => {
                let event = (text("event"), args["data"].clone());
                let mut propose = client.propose(machine, id, event);
                if let Some(key) = args["key"].as_str() {
                    propose = propose.key(key);
                }
                if let Some(revision) = args["revision"].as_u64() {
                    propose = propose.revision(revision);
                }
                if let Some(lease) = args["lease"].as_str() {
                    propose = propose.lease(lease.parse().unwrap());
                }
                json!(propose.await?.outcome)
            }
            "propose_all" => {
                let lines: Vec<Mutation> = serde_json::from_value(args["lines"].clone()).unwrap();
                match client.propose_all(lines).await {
                    Err(ClientError::Batch { results, .. }) => results.iter().map(line).collect(),
                    result => json!(result?),
                }
            }
            "get" => json!(client.get(machine, id).await?),
            "list" => {
                let mut list = client.list(machine);
                if let Some(state) = args["state"].as_str() {
                    list = list.state(state);
                }
                json!(list.all().await?)
            }
            "count" => json!(client.count(machine).await?.states),
            "histories" => {
                let histories = client.list(machine).histories().all().await?;
                assert!(histories.iter().all(|history| history.next.is_none()));
                histories.into_iter().map(|history| (history.id, json!(history.records))).collect()
            }
            "take" => {
                let mut take = client.take(machine, text("state"), text("event"));
                if let Some(max) = args["max"].as_u64() {
                    take = take.max(max.try_into().unwrap());
                }
                json!(take.wait(millis(&args["wait_ms"]).unwrap()).await?)
            }
            "watch" => {
                let mut watch = client.watch(machine);
                if let Some(position) = args["position"].as_str() {
                    watch = watch.from(position.parse::<Start>().unwrap());
                }
                let watch = watch.await?;
                *self.watch.lock().await = Some(watch);
                Value::Null
            }
            "list_and_watch" => {
                let (instances, watch) = client.list_and_watch(machine).await?;
                *self.watch.lock().await = Some(watch);
                json!(instances)
            }
            "next" => {
                let (mut watch, mut changes) = (self.watch.lock().await, Vec::new());
                for _ in 0..args["count"].as_u64().unwrap() {
                    changes.push(watch.as_mut().unwrap().next().await?);
                }
                json!(changes)
            }
            "cancel" => {
                self.cancellation(&args["target"]).cancel();
                Value::Null
            }
            "work" => {
                let worker = self.worker(&client, args);
                *self.worker.lock().unwrap() = Some(worker.clone());
                worker.run().await?;
                Value::Null
            }
            "stop" => {
                self.worker.lock().unwrap().take().unwrap().stop();
                Value::Null
            }
            "resume" => {
                self.held.lock().unwrap().remove(id);
                Value::Null
            }
            other => panic!("there is no call {other}"),
        })
    }

    fn worker(self: &Arc<Self>, client: &Client, args: &Value) -> Worker {
        let text = |name: &str| args[name].as_str().unwrap();
        let mut worker = client
            .worker(text("machine"), text("state"), text("start"), text("done"))
            .concurrency(args["concurrency"].as_u64().unwrap().try_into().unwrap())
            .grace(millis(&args["grace_ms"]).unwrap());
        if let Some(event) = args["error"].as_str() {
            worker = worker.error(event);
        }
        if let Some(event) = args["release"].as_str() {
            worker = worker.release(event);
        }
        let (driver, args) = (Arc::clone(self), args.clone());
        worker.handler(move |job: Job| Arc::clone(&driver).handle(job.id, args.clone()))
    }

    async fn handle(self: Arc<Self>, id: String, args: Value) -> Result<Value, &'static str> {
        let (resume, resumed) = oneshot::channel();
        if args["script"] == "hold" {
            self.held.lock().unwrap().insert(id.clone(), resume);
        } else {
            drop(resume);
        }
        self.output.push(json!({ "event": "started", "id": id }));
        if args["script"] == "raise" {
            return Err("boom");
        }
        let mut end = HandlerEnd { output: &self.output, event: "cancelled", id: &id };
        // Dropping the sender resumes the handler.
        let _ = resumed.await;
        end.event = "finished";
        drop(end);
        Ok(json!({ "by": args["name"] }))
    }
}

fn connect(args: &Value) -> Client {
    let endpoints = Endpoint::parse_list(args["endpoints"].as_str().unwrap()).unwrap();
    let mut config = ClientConfig::new(endpoints);
    if let Some(timeout) = millis(&args["timeout_ms"]) {
        config = config.with_retry_timeout(timeout);
    }
    config.tls = args["certs"].as_str().map(|dir| ClientTls::open(Path::new(dir)).unwrap());
    config.token = args["token"].as_str().map(|token| Token::parse(token).unwrap());
    Client::new(config).unwrap()
}

fn describe(error: &ClientError) -> Value {
    match (error.rejection(), error.problem()) {
        (Some(rejection), _) => json!({ "code": rejection.code, "rejected": true }),
        (None, Some(problem)) => json!({ "code": problem.code, "applied": error.applied() }),
        (None, None) => {
            json!({ "code": "no_response", "detail": error.to_string(), "applied": error.applied() })
        }
    }
}

fn line(result: &Result<Accepted, ClientError>) -> Value {
    result.as_ref().map_or_else(
        |error| match error.rejection() {
            Some(rejection) => json!({ "outcome": "rejected", "code": rejection.code }),
            None => describe(error),
        },
        |accepted| json!(accepted),
    )
}

fn millis(value: &Value) -> Option<Duration> {
    value.as_u64().map(Duration::from_millis)
}
