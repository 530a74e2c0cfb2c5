//! The rules for sessions. The endpoint is scripted, so that a busy host still gets a client to write
//! thousands of lines a second.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_e2e::wait_until;
use serde_json::{Value, json};

use super::harness::driver::{Driver, each};
use super::harness::server::{Server, respond};
use super::retries::endpoint::stream_lines;

for_all_clients!(a_busy_client_numbers_its_writes_and_replaces_an_evicted_session);

#[derive(Default)]
struct Seen {
    sessions: Mutex<Vec<String>>,
    /// The key or the `request` of each line.
    ids: Mutex<Vec<String>>,
    is_first_evicted: AtomicBool,
}

fn endpoint(seen: Arc<Seen>) -> Server {
    Server::start(move |request, stream| {
        if request.path() == "/v1/sessions" {
            let body: Value = serde_json::from_slice(&request.body)?;
            seen.sessions.lock().unwrap().push(body["id"].as_str().unwrap().to_owned());
            return respond(stream, 200, "", &body.to_string());
        }
        let sessions = seen.sessions.lock().unwrap().clone();
        let evicted = sessions.first().filter(|_| seen.is_first_evicted.load(Ordering::SeqCst));
        let mut words = String::new();
        for line in request.items() {
            let id = line["request"].as_str().xor(line["key"].as_str()).unwrap();
            let is_evicted = evicted.is_some_and(|session| id.starts_with(session));
            words += if is_evicted { "session_unknown " } else { "ok " };
            seen.ids.lock().unwrap().push(id.to_owned());
        }
        stream_lines(stream, &(words + "complete"), &[], Duration::ZERO)
    })
}

fn a_busy_client_numbers_its_writes_and_replaces_an_evicted_session(clients: &[&'static str]) {
    each(clients, |client| {
        let seen = Arc::new(Seen::default());
        let endpoint = endpoint(Arc::clone(&seen));
        let driver = Driver::connected(client, &endpoint.address.to_string());
        let lines = vec![json!({ "machine": "m", "id": "x", "event": "e" }); 6_000];
        let mut results: Vec<Value> = Vec::new();
        let mut write = || {
            let batch = driver.call("propose_all", json!({ "lines": lines })).unwrap();
            results.extend_from_slice(batch.as_array().unwrap());
        };
        let has_acknowledged = |session: &String| {
            let ids = seen.ids.lock().unwrap();
            ids.iter().any(|id| {
                id.starts_with(session) && id.split(':').nth(2).is_some_and(|it| it != "0")
            })
        };
        wait_until("a later session is in use", || {
            write();
            let sessions = seen.sessions.lock().unwrap().clone();
            seen.is_first_evicted.store(!sessions.is_empty(), Ordering::SeqCst);
            sessions.iter().skip(1).any(has_acknowledged)
        })
        .unwrap();

        let ids = seen.ids.lock().unwrap();
        let without_acknowledged = |id: &String| Vec::from_iter(id.split(':').take(2)).join(":");
        assert_eq!(BTreeSet::from_iter(ids.iter().map(without_acknowledged)).len(), ids.len());
        assert_eq!(ids.len(), results.len(), "each write is sent once");
        for result in results.iter().filter(|result| result["outcome"] != "committed") {
            assert_eq!([&result["code"], &result["applied"]], ["session_unknown", "unknown"]);
        }
    });
}
