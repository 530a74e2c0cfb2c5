//! The driver of the Rust client. It has one more call than the others, `histories`, with which the
//! tests check their results.

use std::collections::HashMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_api::batch::Mutation;
use quorate_api::feed::Start;
use quorate_client::request::{Create, Propose};
use quorate_client::{
    Accepted, Client, ClientConfig, ClientError, ClientTls, Endpoint, Task, TaskError, TaskType,
    Token, Watch, Worker, Write,
};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::driver::Output;

/// Sets the options of a wait. It is a macro because the builders share no trait.
macro_rules! with_goal {
    ($wait:expr, $args:expr) => {{
        let states = strings(&$args["states"]).into_iter();
        let wait = states.fold($wait, |wait, state| wait.state(state));
        wait.max_wait(millis(&$args["wait_ms"]).unwrap_or(Duration::MAX))
    }};
}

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
    /// Resumes the running handlers of each instance.
    resumptions: Mutex<HashMap<String, CancellationToken>>,
}

/// A task whose handler follows a script.
struct Scripted<'a>(&'a str);

#[derive(Serialize)]
#[serde(untagged)]
enum Returned {
    Json(Value),
    #[serde(skip)]
    Unserializable,
}

impl TaskType for Scripted<'_> {
    type Input = Value;
    type Output = Returned;

    fn name(&self) -> &str {
        self.0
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
        let mut client = self.client.lock().unwrap().clone().unwrap();
        if let Some(timeout) = millis(&args["timeout_ms"]) {
            client = client.with_timeout(timeout);
        }
        let (machine, id) = (text("machine"), text("id"));
        Ok(match text("call") {
            "apply" => json!(client.apply(machine, text("definition")).await?),
            "create" => json!(Accepted::Created(create(&client, args).await?)),
            "propose" => json!(propose(&client, args).await?.outcome),
            "create_and_wait" => {
                let waited = with_goal!(create(&client, args).and_wait(), args).await?;
                with_write(json!(waited.outcome), &Accepted::Created(waited.write))
            }
            "propose_and_wait" => {
                let waited = with_goal!(propose(&client, args).and_wait(), args).await?;
                with_write(json!(waited.outcome), &waited.write.outcome)
            }
            "wait" => json!(with_goal!(client.wait(machine, id), args).await?),
            "propose_all" => {
                let lines: Vec<Mutation> = serde_json::from_value(args["lines"].clone()).unwrap();
                match client.propose_all(lines).await {
                    Err(ClientError::Batch { results, .. }) => results.iter().map(line).collect(),
                    result => json!(result?),
                }
            }
            "get" => json!(client.get(machine, id).await?),
            "get_many" => json!(client.get_many(machine, strings(&args["ids"])).await?),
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
            "poll" => {
                let mut poll = client.poll_tasks(machine, text("worker"), strings(&args["tasks"]));
                if let Some(max) = args["max"].as_u64() {
                    poll = poll.max(max.try_into().unwrap());
                }
                json!(poll.wait(millis(&args["wait_ms"]).unwrap()).await?.tasks)
            }
            "cancellations" => {
                let wait = millis(&args["wait_ms"]).unwrap();
                json!(client.wait_for_cancellations(machine, text("worker"), &[], wait).await?)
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
                let (instances, watch) = client.list(machine).and_watch().await?;
                *self.watch.lock().await = Some(watch);
                json!(instances)
            }
            "next" => {
                let mut watch = self.watch.lock().await;
                let mut changes = Vec::new();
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
                if let Some(resumed) = self.resumptions.lock().unwrap().remove(text("instance")) {
                    resumed.cancel();
                }
                Value::Null
            }
            other => panic!("there is no call {other}"),
        })
    }

    fn worker(self: &Arc<Self>, client: &Client, args: &Value) -> Worker {
        let text = |name: &str| args[name].as_str().unwrap();
        let machines: Vec<String> = serde_json::from_value(args["machines"].clone()).unwrap();
        let output = Arc::clone(&self.output);
        let mut worker = client
            .worker(&machines[0])
            .on_error(move |error| {
                output.push(json!({ "event": "warning", "message": error.to_string() }));
            })
            .name(text("name"))
            .concurrency(args["concurrency"].as_u64().unwrap().try_into().unwrap());
        if let Some(key) = args["key"].as_str() {
            worker = worker.key(key);
        }
        if let Some(timeout) = millis(&args["stop_timeout_ms"]) {
            worker = worker.stop_timeout(timeout);
        }
        let driver = Arc::clone(self);
        let client = client.clone();
        let name = text("name").to_owned();
        let handler = move |task| Arc::clone(&driver).handle(client.clone(), task, name.clone());
        for machine in &machines {
            for task_name in strings(&args["tasks"]) {
                worker = worker.machine(machine).task(Scripted(&task_name), handler.clone());
            }
        }
        worker
    }

    async fn handle(
        self: Arc<Self>,
        client: Client,
        task: Task<Value>,
        worker: String,
    ) -> Result<Returned, TaskError> {
        let instance = &task.instance;
        let resumed = self.resumptions.lock().unwrap().entry(instance.clone()).or_default().clone();
        self.output.push(json!({
            "event": "started", "instance": instance, "id": task.id, "name": task.name,
            "key": task.key, "attempt": task.attempt, "max_attempts": task.max_attempts,
            "last_progress": task.last_progress, "machine": task.machine, "version": task.version,
        }));
        let script: Vec<Vec<Value>> = serde_json::from_str(task.input["script"].as_str().unwrap())?;
        for step in &script[script.len().min(task.attempt.try_into()?) - 1] {
            let code = step["code"].as_str().unwrap_or_default();
            let delay = millis(&step["delay_ms"]);
            match step["do"].as_str().unwrap() {
                "sleep" => tokio::time::sleep(millis(&step["ms"]).unwrap()).await,
                "compute" => std::thread::sleep(millis(&step["ms"]).unwrap()),
                "progress" => task.progress(&step["value"])?,
                "hold" => {
                    if resumed.run_until_cancelled(task.cancelled()).await.is_some() {
                        self.output.push(json!({ "event": "cancelled", "instance": instance }));
                    }
                }
                "ignore" => resumed.cancelled().await,
                "complete" => {
                    client
                        .transact([Write::complete_task(&task.machine, task.lease, json!({}))])
                        .await?;
                }
                "return" => return Ok(Returned::Json(step["value"].clone())),
                "return_large" => {
                    let letters = "x".repeat(step["bytes"].as_u64().unwrap().try_into()?);
                    return Ok(Returned::Json(json!({ "by": letters })));
                }
                "return_unserializable" => return Ok(Returned::Unserializable),
                "raise" => return Err(std::io::Error::other("boom").into()),
                "fail" => {
                    let mut error = TaskError::new(code, "boom");
                    if let Some(delay) = delay {
                        error = error.delay(delay);
                    }
                    return Err(error);
                }
                "fail_permanently" => return Err(TaskError::permanent(code, "boom")),
                "release" => return Err(TaskError::release(delay.unwrap_or_default())),
                other => panic!("there is no step {other}"),
            }
        }
        self.output.push(json!({ "event": "finished", "instance": instance }));
        Ok(Returned::Json(json!({ "by": worker })))
    }
}

fn create<'a>(client: &Client, args: &'a Value) -> Create<&'a str> {
    let mut create = client.create(args["machine"].as_str().unwrap(), args["context"].clone());
    if let Some(id) = args["id"].as_str() {
        create = create.id(id);
    }
    if let Some(key) = args["key"].as_str() {
        create = create.key(key);
    }
    if let Some(actor) = args["actor"].as_str() {
        create = create.actor(actor);
    }
    create
}

fn propose<'a>(client: &Client, args: &'a Value) -> Propose<&'a str> {
    let text = |name: &str| args[name].as_str().unwrap();
    let event = (text("event"), args["data"].clone());
    let mut propose = client.propose(text("machine"), text("id"), event);
    if let Some(key) = args["key"].as_str() {
        propose = propose.key(key);
    }
    if let Some(actor) = args["actor"].as_str() {
        propose = propose.actor(actor);
    }
    if let Some(revision) = args["revision"].as_u64() {
        propose = propose.revision(revision);
    }
    propose
}

fn with_write(mut value: Value, write: &Accepted) -> Value {
    value["write"] = json!(write);
    value
}

/// An absent list is empty.
fn strings(list: &Value) -> Vec<String> {
    serde_json::from_value::<Option<_>>(list.clone()).unwrap().unwrap_or_default()
}

fn connect(args: &Value) -> Client {
    let endpoints = Endpoint::parse_list(args["endpoints"].as_str().unwrap()).unwrap();
    let mut config = ClientConfig::new(endpoints);
    if let Some(timeout) = millis(&args["timeout_ms"]) {
        config = config.with_retry_timeout(timeout);
    }
    if let Some(max) = args["max_queued_calls"].as_u64() {
        config.max_queued_calls = max.try_into().unwrap();
    }
    config.tls = args["certs"].as_str().map(|dir| ClientTls::open(Path::new(dir)).unwrap());
    config.token = args["token"].as_str().map(|token| Token::parse(token).unwrap());
    config.expect_cluster = args["expect_cluster"].as_str().map(str::to_owned);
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
