//! Verifies the storage on request, and repairs it whenever it is damaged.
//!
//! A damaged node proposes a maintenance entry. It then reads the key ranges of its damaged files at
//! that entry: from its own storage where it can, and from any peer where it cannot. So all nodes
//! may be damaged at the same time, as long as each record has one good copy.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_raft::types::{Index, NodeId};
use quorate_replica::input::Ticket;
use quorate_replica::request::Maintenance;
use quorate_replica::state_machine::{KeyValue, Pinned, Storage};
use quorate_replica::wire::PeerMessage;
use tokio_util::sync::CancellationToken;
use xxhash_rust::xxh3::Xxh3Default;

use super::{PAGE_BYTES, PIN_DURATION, Shared, Sleeper};
use crate::error::NodeError;
use crate::net::peers::Peers;
use crate::runtime::event::{Event, Inbox};
use crate::status::Verification;
use crate::telemetry::metrics::Counters;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after the first attempt to repair. It doubles with each further one.
const MIN_BACKOFF: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to keep asking for one page. The peers may still be saving their checkpoints.
const SCAN_TIMEOUT: Duration = Duration::from_secs(15);

/// The checkpoint of a maintenance entry.
pub(crate) struct RepairJob {
    pub(in crate::runtime) maintenance: Maintenance,
    pub(in crate::runtime) index: Index,
    pub(in crate::runtime) pinned: Arc<dyn Pinned>,
}

/// A peer's response to a scan.
pub(crate) type ScanResponse = (NodeId, Ticket, Option<Vec<(Bytes, Bytes)>>);

pub(crate) struct RepairWorker {
    pub(in crate::runtime) storage: Arc<dyn Storage>,
    pub(in crate::runtime) jobs: mpsc::Receiver<RepairJob>,
    pub(in crate::runtime) responses: mpsc::Receiver<ScanResponse>,
    pub(in crate::runtime) peers: Arc<Peers>,
    pub(in crate::runtime) inbox: Inbox,
    pub(in crate::runtime) shared: Arc<Shared>,
    pub(in crate::runtime) counters: Arc<Counters>,
    pub(in crate::runtime) stop: CancellationToken,
}

impl RepairWorker {
    /// Runs until the checkpoint thread has exited.
    pub(crate) fn run(self) -> Result<(), NodeError> {
        let mut backoff = MIN_BACKOFF;
        let mut next_attempt = Instant::now();
        loop {
            match self.jobs.recv_timeout(POLL_INTERVAL) {
                Ok(job) => {
                    self.handle(job);
                    next_attempt = next_attempt.max(Instant::now() + MIN_BACKOFF);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
            self.shared.expire_pins();
            let compacted = self.storage.compacted();
            self.shared.status().compacted_index = compacted;

            let is_damaged = self.storage.is_damaged();
            // Not compared with the previous round: the applier may have reported damage that was
            // found and repaired since then.
            if self.shared.is_damage_reported.load(Ordering::Relaxed) != is_damaged {
                self.inbox.blocking_send(Event::DamageChanged);
            }
            if !is_damaged {
                backoff = MIN_BACKOFF;
                next_attempt = Instant::now();
            } else if Instant::now() >= next_attempt {
                self.inbox.blocking_send(Event::RepairWanted);
                next_attempt = Instant::now() + backoff;
                backoff = (2 * backoff).min(MAX_BACKOFF);
            }
        }
    }

    /// Handles a job and all that wait behind it. Only the newest one is used for a repair, because
    /// the peers may have let go of the earlier checkpoints.
    fn handle(&self, mut job: RepairJob) {
        loop {
            if job.maintenance == Maintenance::Verify {
                let verification = self.verify(job.index, &*job.pinned);
                self.shared.status().verification = Some(verification);
            }
            let Ok(next) = self.jobs.try_recv() else { break };
            job = next;
        }
        if !self.storage.is_damaged() {
            return;
        }
        let RepairJob { index, pinned, .. } = job;
        match self.repair(index, &*pinned) {
            Ok(()) if !self.storage.is_damaged() => {
                self.counters.repairs.inc();
                tracing::info!(%index, "repaired the store");
            }
            // More damage has been found meanwhile.
            Ok(()) => {}
            Err(error) => tracing::warn!(%error, "cannot repair the store, will retry"),
        }
    }

    fn verify(&self, index: Index, pinned: &dyn Pinned) -> Verification {
        let mut errors = Vec::new();
        for file in 0..pinned.list().len() {
            errors.extend(self.check_stop().and_then(|()| pinned.verify(file)).err());
        }
        let hash = self.hash(pinned).map_err(|error| errors.push(error)).ok();
        let bytes = pinned.list().iter().map(|file| file.bytes).sum();
        let error = errors.first().map(ToString::to_string);
        Verification { index, bytes, hash, error, ..Verification::default() }
    }

    fn hash(&self, pinned: &dyn Pinned) -> io::Result<u64> {
        let mut hasher = Xxh3Default::new();
        let mut from = Vec::new();
        loop {
            self.check_stop()?;
            let page = pinned.scan(&from, None, PAGE_BYTES)?;
            let Some((last, _)) = page.last() else { return Ok(hasher.digest()) };
            from = [last, &[0][..]].concat();
            for part in page.iter().flat_map(|(key, value)| [key, value]) {
                hasher.update(&(part.len() as u64).to_le_bytes());
                hasher.update(part);
            }
        }
    }

    fn repair(&self, index: Index, pinned: &dyn Pinned) -> io::Result<()> {
        let (_repairing, finished) = mpsc::channel();
        let peers = Arc::clone(&self.peers);
        // Reading the intact part of a large range takes long, and the peers must keep their
        // checkpoints meanwhile. Each request counts as a use, even one for an empty range.
        let keep_pinned = move || {
            let sleeper = Sleeper(finished);
            let from = Bytes::new();
            let to = Bytes::new();
            let request = PeerMessage::ScanRequest { ticket: Ticket(0), index, from, to };
            while sleeper.sleep(PIN_DURATION / 4) {
                for peer in peers.ids() {
                    let _ = peers.send(peer, &request);
                }
            }
        };
        std::thread::Builder::new().name("keep pinned".into()).spawn(keep_pinned)?;
        pinned.repair(&mut |from, to| self.scan_peers(index, from, to))
    }

    /// Asks the peers in turn, until one can read the start of the range.
    fn scan_peers(&self, index: Index, from: &[u8], to: &[u8]) -> io::Result<Vec<KeyValue>> {
        let from = Bytes::copy_from_slice(from);
        let to = Bytes::copy_from_slice(to);
        // A late response is valid only for the same range at the same index.
        let mut hasher = Xxh3Default::new();
        for part in [&index.0.to_le_bytes()[..], &from.len().to_le_bytes(), &from, &to] {
            hasher.update(part);
        }
        let ticket = Ticket(hasher.digest());
        let request = PeerMessage::ScanRequest { ticket, index, from, to };
        let deadline = Instant::now() + SCAN_TIMEOUT;
        while Instant::now() < deadline && !self.peers.ids().is_empty() {
            for peer in self.peers.ids() {
                self.check_stop()?;
                if self.peers.send(peer, &request).is_ok()
                    && let Some(page) = self.receive(peer, ticket)
                {
                    return Ok(page
                        .into_iter()
                        .map(|(key, value)| (key.into(), value.into()))
                        .collect());
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Err(io::Error::other("no other node can read the damaged range"))
    }

    fn receive(&self, peer: NodeId, ticket: Ticket) -> Option<Vec<(Bytes, Bytes)>> {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        loop {
            let left = deadline.checked_duration_since(Instant::now())?;
            let (from, answered, page) = self.responses.recv_timeout(left).ok()?;
            if answered == ticket && (page.is_some() || from == peer) {
                return page;
            }
        }
    }

    fn check_stop(&self) -> io::Result<()> {
        if self.stop.is_cancelled() { Err(io::Error::other(NodeError::Stopped)) } else { Ok(()) }
    }
}
