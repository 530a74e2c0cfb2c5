//! Controls a client through the driver protocol of `clients/README.md`.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};

use quorate_e2e::TIMEOUT;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::rust_driver;

/// The clients other than Rust, or those of them that `E2E_CLIENTS` names.
pub(crate) fn other_clients() -> Vec<&'static str> {
    let names = std::env::var("E2E_CLIENTS");
    names.unwrap_or("python-sync,python-asyncio,typescript".into()).leak().split(',').collect()
}

/// Runs `check` for all items concurrently. Each thread has the name of its item, so that a failure
/// names the client.
pub(crate) fn each<T: AsRef<str> + Sync, R: Send>(
    items: &[T],
    check: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    std::thread::scope(|scope| {
        let spawn = |item| {
            let name: &str = T::as_ref(item);
            let check = &check;
            let thread = std::thread::Builder::new().name(name.to_owned());
            thread.spawn_scoped(scope, move || check(item)).unwrap()
        };
        let threads: Vec<_> = items.iter().map(spawn).collect();
        threads.into_iter().map(|thread| thread.join().expect("a client has failed")).collect()
    })
}

/// A running driver.
pub(crate) struct Driver {
    pub(crate) name: &'static str,
    input: Input,
    output: Arc<Output>,
    calls: AtomicU64,
}

enum Input {
    Task(mpsc::Sender<Value>),
    Process(Mutex<Child>),
}

/// A call that has been sent.
#[derive(Clone, Copy)]
pub(crate) struct Call {
    reference: u64,
    name: &'static str,
}

/// What a driver has written.
#[derive(Default)]
pub(super) struct Output {
    messages: Mutex<Messages>,
    changed: Condvar,
}

#[derive(Default)]
struct Messages {
    responses: HashMap<u64, Value>,
    events: Vec<Value>,
    /// Why there will be no more messages.
    end: Option<String>,
}

impl Output {
    pub(super) fn push(&self, message: Value) {
        if message["event"] == "warning" {
            eprintln!("a worker warns: {}", message["message"]);
        }
        let mut messages = self.messages.lock().unwrap();
        match message["ref"].as_u64() {
            Some(reference) => drop(messages.responses.insert(reference, message)),
            None => messages.events.push(message),
        }
        self.changed.notify_all();
    }

    fn read(&self, stdout: impl BufRead) {
        let mut lines = stdout.lines().map_while(Result::ok);
        let invalid = lines
            .find(|line| serde_json::from_str(line).map(|message| self.push(message)).is_err());
        let end = invalid.map_or("it has exited".into(), |line| format!("it wrote {line:?}"));
        self.messages.lock().unwrap().end = Some(end);
        self.changed.notify_all();
    }
}

impl Driver {
    /// Starts the driver of a client. Its first call must be `connect`.
    pub(crate) fn start(name: &'static str) -> Driver {
        const PYTHON: &str = "../../target/clients/venv/bin/python";
        let output = Arc::new(Output::default());
        let calls = AtomicU64::new(0);
        let (program, args): (_, &[_]) = match name {
            "rust" => {
                let input = Input::Task(rust_driver::start(Arc::clone(&output)));
                return Driver { name, input, output, calls };
            }
            "python-sync" => (PYTHON, &["../../clients/python/driver.py", "sync"]),
            "python-asyncio" => (PYTHON, &["../../clients/python/driver.py", "asyncio"]),
            "typescript" => ("node", &["../../clients/typescript/driver.js"]),
            _ => panic!("there is no client {name}"),
        };
        let mut command = Command::new(program);
        // The tests start many interpreters, which should not each compile the same modules.
        command.args(args).env("PYTHONPYCACHEPREFIX", "../../target/clients/pycache");
        command.env_remove("PYTHONDONTWRITEBYTECODE");
        let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = spawned
            .unwrap_or_else(|error| panic!("cannot run {program}: {error}; see .ci/install-tools"));
        let stdout = child.stdout.take().unwrap();
        let shared = Arc::clone(&output);
        std::thread::spawn(move || shared.read(BufReader::new(stdout)));
        Driver { name, input: Input::Process(Mutex::new(child)), output, calls }
    }

    /// Starts a driver whose client outlasts every fault.
    pub(crate) fn connected(name: &'static str, endpoints: &str) -> Driver {
        let driver = Driver::start(name);
        driver.connect(json!({ "endpoints": endpoints }));
        driver
    }

    /// Replaces the client with one that has these settings and a long timeout.
    pub(crate) fn connect(&self, mut settings: Value) {
        settings["timeout_ms"] = json!(TIMEOUT.as_millis());
        self.call("connect", settings).unwrap();
    }

    /// Makes a call, and returns its result or its error.
    #[track_caller]
    pub(crate) fn call(&self, name: &'static str, args: Value) -> Result<Value, Value> {
        self.finish(self.begin(name, args))
    }

    /// Sends a call without waiting for its response.
    pub(crate) fn begin(&self, name: &'static str, mut args: Value) -> Call {
        let reference = self.calls.fetch_add(1, Ordering::Relaxed) + 1;
        args["ref"] = reference.into();
        args["call"] = name.into();
        match &self.input {
            Input::Task(sender) => sender.blocking_send(args).unwrap(),
            Input::Process(child) => {
                let mut child = child.lock().unwrap();
                // If the driver has exited, `finish` says so.
                let _ = child.stdin.as_mut().unwrap().write_all(format!("{args}\n").as_bytes());
            }
        }
        Call { reference, name }
    }

    /// Waits for the result or the error of a call.
    #[track_caller]
    pub(crate) fn finish(&self, call: Call) -> Result<Value, Value> {
        let what = format!("a response to `{}`", call.name);
        let mut response = self.wait(&what, |messages| messages.responses.remove(&call.reference));
        let error = response["error"].take();
        if error.is_null() { Ok(response["result"].take()) } else { Err(error) }
    }

    pub(crate) fn has_finished(&self, call: Call) -> bool {
        self.output.messages.lock().unwrap().responses.contains_key(&call.reference)
    }

    /// Cancels a call, and returns its result or its error.
    #[track_caller]
    pub(crate) fn cancel(&self, call: Call) -> Result<Value, Value> {
        self.call("cancel", json!({ "target": call.reference })).unwrap();
        self.finish(call)
    }

    /// The ids of the jobs whose handlers have written `event`.
    pub(crate) fn events(&self, event: &str) -> Vec<String> {
        let messages = self.output.messages.lock().unwrap();
        let matching = messages.events.iter().filter(|message| message["event"] == event);
        matching.map(|message| message["instance"].as_str().unwrap().to_owned()).collect()
    }

    /// What workers have passed to `on_error`.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let messages = self.output.messages.lock().unwrap();
        let warnings = messages.events.iter().filter(|message| message["event"] == "warning");
        warnings.map(|message| message["message"].as_str().unwrap().to_owned()).collect()
    }

    /// The `started` events of the job `id`.
    pub(crate) fn starts(&self, id: &str) -> Vec<Value> {
        let messages = self.output.messages.lock().unwrap();
        let starts = messages.events.iter().filter(|message| message["event"] == "started");
        starts.filter(|message| message["instance"] == id).cloned().collect()
    }

    /// Waits until a handler of the job `id` has written `event`.
    #[track_caller]
    pub(crate) fn wait_event(&self, event: &str, id: &str) {
        self.wait(&format!("the event `{event}` of job {id}"), |messages| {
            let mut events = messages.events.iter();
            events
                .any(|message| message["event"] == event && message["instance"] == id)
                .then_some(())
        });
    }

    #[track_caller]
    fn wait<T>(&self, what: &str, mut find: impl FnMut(&mut Messages) -> Option<T>) -> T {
        let messages = self.output.messages.lock().unwrap();
        let mut found = None;
        let waited = self.output.changed.wait_timeout_while(messages, TIMEOUT, |messages| {
            found = find(messages);
            found.is_none() && messages.end.is_none()
        });
        let (messages, _) = waited.unwrap();
        let Some(found) = found else {
            let why = messages.end.clone().unwrap_or("timed out".into());
            let unread = format!("{:?}", messages.responses.values());
            drop(messages);
            panic!("{}: waiting for {what}: {why}; unread responses: {unread}", self.name);
        };
        found
    }
}

impl AsRef<str> for Driver {
    fn as_ref(&self) -> &str {
        self.name
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if let Input::Process(child) = &mut self.input
            && let Ok(child) = child.get_mut()
        {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
