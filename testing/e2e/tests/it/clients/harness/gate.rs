//! An endpoint that makes calls wait in a client's queue, so that they are sure to leave together.

use std::io;
use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, RwLock};

use quorate_e2e::wait_until;
use serde_json::{Value, json};

use super::driver::Driver;
use super::proxy;
use super::server::{Request, Server, respond};

/// How many requests of one queue a client keeps open, unless it has a large backlog.
pub(crate) const OPEN_REQUESTS: usize = 2;

/// A client, and its only endpoint.
pub(crate) struct Gate {
    pub(crate) driver: Driver,
    pub(crate) server: Server,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    /// The requests that block the queue wait while this is locked for writing.
    closed: RwLock<()>,
    blockers: AtomicUsize,
    requests: Mutex<Vec<Vec<Value>>>,
}

impl Gate {
    /// Starts a gate in front of the node at `address`.
    pub(crate) fn before(client: &'static str, address: &str) -> Gate {
        let address = address.to_owned();
        Gate::start(client, move |request, stream| proxy::pass(&address, request, stream))
    }

    /// `serve` receives all requests except those that the gate itself has asked for.
    pub(crate) fn start(
        client: &'static str,
        serve: impl Fn(&Request, &mut TcpStream) -> io::Result<()> + Send + Sync + 'static,
    ) -> Gate {
        let state = Arc::new(State::default());
        let shared = Arc::clone(&state);
        let server = Server::start(move |request, stream| {
            let Some(rest) = request.path().strip_prefix("/v1/machines/gate/") else {
                shared.requests.lock().unwrap().push(request.items());
                return serve(request, stream);
            };
            if rest != "count" {
                shared.blockers.fetch_add(1, Ordering::SeqCst);
                drop(shared.closed.read());
            }
            let problem = r#"{"code":"forbidden","detail":"d","hint":"h","applied":"no"}"#;
            respond(stream, 403, "content-type: application/problem+json\r\n", problem)
        });
        Gate { driver: Driver::connected(client, &server.address.to_string()), server, state }
    }

    /// Runs `enqueue` while calls of this name occupy all requests of their queue.
    pub(crate) fn while_closed<T>(&self, name: &'static str, enqueue: impl FnOnce() -> T) -> T {
        let closed = self.state.closed.write().unwrap();
        let blockers = [(); OPEN_REQUESTS].map(|()| {
            let arrived = || self.state.blockers.load(Ordering::SeqCst);
            let before = arrived();
            let args = json!({ "machine": "gate", "id": "x", "event": "e" });
            let call = self.driver.begin(name, args);
            wait_until("a lone call leaves as a single request", || arrived() > before).unwrap();
            call
        });
        let result = enqueue();
        self.settle();
        drop(closed);
        for call in blockers {
            assert_eq!(self.driver.finish(call).unwrap_err()["code"], "forbidden");
        }
        result
    }

    /// Makes calls that leave together, and returns their results or errors.
    pub(crate) fn together(
        &self,
        name: &'static str,
        calls: &[Value],
    ) -> Vec<Result<Value, Value>> {
        let begin = |args: &Value| self.driver.begin(name, args.clone());
        let calls: Vec<_> = self.while_closed(name, || calls.iter().map(begin).collect());
        calls.into_iter().map(|call| self.driver.finish(call)).collect()
    }

    /// Makes a round trip, during which the calls that have begun reach their queue.
    pub(crate) fn settle(&self) {
        self.driver.call("count", json!({ "machine": "gate" })).unwrap_err();
    }

    /// Returns the [items](Request::items) of each request since the last call.
    pub(crate) fn take_requests(&self) -> Vec<Vec<Value>> {
        std::mem::take(&mut self.state.requests.lock().unwrap())
    }
}
