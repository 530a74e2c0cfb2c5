//! Calls on instances that all clients share: valid and invalid proposals, with and without an expected revision,
//! creations of instances that may exist already, and all kinds of linearizable reads.
//!
//! Some requests have a key and some a sequence number in a session; the client repeats these after a lost answer. Requests without
//! either are not repeated. After some attempts without an answer the client gives up, and the result stays unknown.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_api::header::SessionRequest;
use quorate_api::history::HistoryKind;
use quorate_api::instance::CreateInstance;
use quorate_api::proposal::{Expect, Propose};
use quorate_client::{Client, ListQuery, RequestId, RetryPolicy, WriteOptions, random_id};
use quorate_sim::check::linearizable::history::{Call, Output};

use crate::workload::history::{EVENTS, Process, Recorder, standing, told_of_creation, told_of_proposal};
use crate::workload::load::{connect, connect_with, pause, with_key};
use crate::workload::random::Random;

/// How many instances the clients share. The number is small, so that clients often change the same instance.
const SLOTS: usize = 3;
/// The number of calls before a shared instance is replaced by a new one, so that its history stays short.
const CALLS_LEN: u64 = 400;
/// The number of attempts before a client gives up.
const ATTEMPTS: usize = 2;

/// All test clients share `SLOTS` state machine instances. This type counts the calls for each slot. After every `CALLS_LEN` calls, the slot gets a
/// new instance with a new id.
#[derive(Default)]
pub(crate) struct Shared {
    calls: [AtomicU64; SLOTS],
}

impl Shared {
    /// Counts a call and returns the id of the instance to call. `slot` selects one of the instances that the clients share. After every `CALLS_LEN`
    /// calls to that slot, a new instance replaces the old one.
    fn id(&self, slot: usize) -> String {
        format!("all-{slot}-{}", self.calls[slot].fetch_add(1, Ordering::Relaxed) / CALLS_LEN)
    }
}

/// The kind of request id by which the cluster recognises a retry.
#[derive(Copy, Clone)]
enum Known {
    Key,
    Session,
    No,
}

/// A write on a shared instance: a creation or a proposal.
enum Wish {
    Create(CreateInstance),
    Propose(Propose),
}

impl Wish {
    async fn ask(&self, client: &Client, id: &str, options: &WriteOptions) -> Option<Output> {
        match self {
            Wish::Create(create) => told_of_creation(&client.create("lifecycle", create, options).await),
            Wish::Propose(propose) => {
                told_of_proposal(&client.propose("lifecycle", id, propose, options).await)
            }
        }
    }

    /// Sends the write and, if it has a request id, retries it until there is an answer, up to `ATTEMPTS` attempts. Returns
    /// `None` if the result stays unknown.
    async fn insist(
        &self,
        known: Known,
        client: &Client,
        id: &str,
        options: &WriteOptions,
    ) -> Option<Output> {
        let mut told = self.ask(client, id, options).await;
        for _ in 1..ATTEMPTS {
            match (known, &told) {
                (Known::Key | Known::Session, None) => pause().await,
                (Known::No, _) | (_, Some(_)) => break,
            }
            // If a retry is refused, the result stays unknown, because an earlier attempt may have been applied.
            told = self.ask(client, id, options).await.filter(|told| *told != Output::Refused);
        }
        told
    }
}

/// A test client. All such clients send their calls to the same few state machine instances.
pub(crate) struct Worker {
    number: usize,
    patient: Client,
    /// A client that asks each endpoint at most once.
    hasty: Client,
    process: Process,
    /// Recorders for requests that list the instances. The history stores such a request as concurrent reads, one per instance. A recorder handles
    /// only one call at a time, so each instance needs its own recorder.
    listed: Vec<Process>,
    shared: Arc<Shared>,
    random: Random,
    /// The last revision that this client saw of a shared instance. Proposals use it as their expected revision, so that some of them match.
    seen: u64,
    requests: u64,
    session: u128,
    session_is_open: bool,
}

impl Worker {
    pub(crate) fn new(endpoints: &str, number: usize, recorder: &Recorder, shared: Arc<Shared>) -> Worker {
        Worker {
            number,
            patient: connect(endpoints),
            hasty: connect_with(endpoints, RetryPolicy::never()),
            process: recorder.process(),
            listed: (0..SLOTS).map(|_| recorder.process()).collect(),
            shared,
            random: Random(number as u64),
            seen: 1,
            requests: 0,
            session: random_id(),
            session_is_open: false,
        }
    }

    /// Makes one call on a shared instance.
    pub(crate) async fn act(&mut self) {
        let id = self.shared.id(self.random.below(SLOTS));
        let kind = self.random.below(16);
        let hasty = self.random.below(4) == 0;
        let client = if hasty { self.hasty.clone() } else { self.patient.clone() };
        match kind {
            0 => self.create(&client, &id).await,
            1..=8 => self.propose(&client, &id).await,
            9..=12 => {
                if let Some(Output::InstanceState(Some(standing))) = self.process.read(&client, &id).await {
                    self.seen = standing.revision;
                }
            }
            13 | 14 => self.read_history(&client, &id).await,
            _ => self.list(&client).await,
        }
    }

    /// Returns the options for the next write request. The kind of request id is random: a key, a session, or none.
    async fn options(&mut self) -> (Known, WriteOptions) {
        let known = [Known::Key, Known::Session, Known::No][self.random.below(3)];
        self.requests += 1;
        match known {
            Known::Session => {
                if !self.session_is_open {
                    self.session_is_open = self.patient.open_session(self.session).await.is_ok();
                }
                // Acknowledge all earlier requests of the session: the client has received their answers or has given up on them.
                let (session, sequence) = (self.session, self.requests);
                let request = SessionRequest { session, sequence, acknowledged: sequence - 1 };
                let options = WriteOptions::default().with_request_id(RequestId::Session(request));
                if self.session_is_open { (known, options) } else { (Known::No, WriteOptions::default()) }
            }
            Known::Key => (known, with_key(format!("all-{}-{}", self.number, self.requests))),
            Known::No => (known, WriteOptions::default()),
        }
    }

    async fn create(&mut self, client: &Client, id: &str) {
        let (known, options) = self.options().await;
        let create = CreateInstance { id: Some(id.to_owned()), ..CreateInstance::default() };
        self.process.call(id, Call::Create);
        let told = Wish::Create(create).insist(known, client, id, &options).await;
        self.process.answer(told);
    }

    async fn propose(&mut self, client: &Client, id: &str) {
        let (known, options) = self.options().await;
        let (name, event) = EVENTS[self.random.below(EVENTS.len())];
        let revision = (self.random.below(3) == 0).then_some(self.seen);
        let expect = revision.map(|revision| Expect { revision: Some(revision), state: None });
        let propose = Propose { event: Some(name.to_owned()), expect, ..Propose::default() };
        self.process.call(id, Call::Propose { event, revision });
        let told = Wish::Propose(propose).insist(known, client, id, &options).await;
        if let Some(Output::Moved(standing) | Output::Rejected(Some(standing))) = &told {
            self.seen = standing.revision;
        }
        self.process.answer(told);
    }

    /// Reads the history of an instance, and records the state after its last change as the result of a read.
    async fn read_history(&mut self, client: &Client, id: &str) {
        self.process.call(id, Call::Read);
        let page =
            client.history("lifecycle", id, &quorate_client::HistoryQuery::default().with_limit(1_000)).await;
        let last = page.ok().filter(|page| page.next.is_none()).and_then(|page| {
            page.records.iter().rev().find_map(|record| match &record.what {
                HistoryKind::Created { to }
                | HistoryKind::Committed { to, .. }
                | HistoryKind::TimedOut { to, .. }
                | HistoryKind::Forced { to, .. }
                | HistoryKind::Migrated { to } => Some(standing(to, record.revision)),
                HistoryKind::Rejected { .. } | HistoryKind::Deleted { .. } | HistoryKind::Defined => None,
            })
        });
        self.process.answer(Some(last.map_or(Output::Refused, |last| Output::InstanceState(Some(last)))));
    }

    /// Sends a list request, and records it for the linearizability check as one read of each shared instance.
    async fn list(&mut self, client: &Client) {
        let ids: Vec<String> = (0..SLOTS).map(|slot| self.shared.id(slot)).collect();
        for (process, id) in self.listed.iter().zip(&ids) {
            process.call(id, Call::Read);
        }
        let page = client.list("lifecycle", &ListQuery::default().with_limit(1_000)).await;
        for (process, id) in self.listed.iter().zip(&ids) {
            let told = page.as_ref().ok().and_then(|page| {
                let found = page.instances.iter().find(|instance| instance.id == *id);
                let found = found.map(|instance| standing(&instance.state, instance.revision));
                // The list of instances is paginated. If the instance is not on this first page, record it as absent only when there are no more pages.
                (found.is_some() || page.cursor.is_none()).then_some(Output::InstanceState(found))
            });
            process.answer(Some(told.unwrap_or(Output::Refused)));
        }
    }
}
