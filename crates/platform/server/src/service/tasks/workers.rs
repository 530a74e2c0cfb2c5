//! The workers that each node has heard from.
//!
//! An idle worker must cause no writes, so this is not in the log. Each node attaches its own list
//! to its status, and the node that is asked merges the lists of all members. Nothing depends on
//! them but what operators see.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate::status::MemberStatus;
use quorate_api::task::{Lease, MAX_POLL_NAMES, TaskQueue, WorkerInfo};
use tokio::time::{Instant, timeout};

use crate::clock::now_ms;
use crate::error::Result;
use crate::query;
use crate::service::admin::metadata::published_workers;
use crate::service::{RequestContext, Service};

/// How long a worker is listed after its last request has ended. A worker that waits for tasks or
/// cancellations repeats its request immediately, so a longer silence means that it has stopped.
const MAX_SILENCE: Duration = Duration::from_secs(5);
/// The same for a worker that may send nothing while it runs its tasks.
const MAX_BUSY_SILENCE: Duration = Duration::from_secs(60);
/// Beyond this, a new worker replaces the one that has been silent the longest.
const MAX_WORKERS_PER_MACHINE: usize = 1_000;
/// Keeps the lookups after renewals from piling up while the disk is slow.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// By machine and id. Callers add only machines that exist, which bounds its size.
type Table = BTreeMap<String, BTreeMap<String, Worker>>;

#[derive(Default)]
pub(super) struct Workers(Mutex<Table>);

struct Worker {
    tasks: BTreeSet<String>,
    principal: Option<Arc<str>>,
    last_seen: Instant,
    /// Whether its last request leased or renewed tasks, while it had no other request waiting.
    is_busy: bool,
    /// Each waiting request of the worker holds a clone.
    waiting: Arc<()>,
}

/// Keeps a worker listed while one of its requests waits.
pub(super) struct Presence {
    _waiting: Arc<()>,
}

impl Worker {
    fn is_waiting(&self) -> bool {
        Arc::strong_count(&self.waiting) > 1
    }
}

impl Workers {
    /// Records a request by the worker `id`, which handles at least `tasks`. The request lasts until
    /// the result is dropped.
    pub(super) fn enter(
        &self,
        context: &RequestContext,
        machine: &str,
        id: &str,
        tasks: &[String],
    ) -> Presence {
        self.note(context, machine, id, tasks, false)
    }

    /// Like [`Workers::enter`]. `has_leases` is whether the request has leased or renewed a task.
    pub(super) fn note(
        &self,
        context: &RequestContext,
        machine: &str,
        id: &str,
        tasks: &[String],
        has_leases: bool,
    ) -> Presence {
        let now = Instant::now();
        let mut table = self.lock();
        let workers = table.entry(machine.to_owned()).or_default();
        if workers.len() >= MAX_WORKERS_PER_MACHINE
            && !workers.contains_key(id)
            && let Some((oldest, _)) = workers.iter().min_by_key(|(_, worker)| worker.last_seen)
        {
            workers.remove(&oldest.clone());
        }
        let worker = workers.entry(id.to_owned()).or_insert_with(|| Worker {
            tasks: BTreeSet::new(),
            principal: None,
            last_seen: now,
            is_busy: false,
            waiting: Arc::default(),
        });
        worker.tasks.extend(tasks.iter().cloned());
        // A poll can name tasks that do not exist, and other ones each time.
        if worker.tasks.len() > MAX_POLL_NAMES {
            worker.tasks = tasks.iter().cloned().collect();
        }
        worker.principal = context.caller.as_ref().map(|caller| Arc::clone(&caller.name));
        worker.last_seen = now;
        worker.is_busy = has_leases && !worker.is_waiting();
        Presence { _waiting: Arc::clone(&worker.waiting) }
    }

    /// Forgets the silent workers, and returns the others.
    fn list(&self, node: u64, now: Instant) -> Vec<WorkerInfo> {
        let mut table = self.lock();
        let mut list = Vec::new();
        // A worker whose slots are all busy with one machine sends no requests for its others.
        let mut alive = BTreeSet::new();
        for (id, worker) in table.values_mut().flatten() {
            if worker.is_waiting() {
                worker.last_seen = now;
            }
            let max_silence = if worker.is_busy { MAX_BUSY_SILENCE } else { MAX_SILENCE };
            if now - worker.last_seen < max_silence {
                alive.insert(id.clone());
            }
        }
        for (machine, workers) in table.iter_mut() {
            workers.retain(|id, _| alive.contains(id));
            for (id, worker) in workers {
                let silent_ms = u64::try_from((now - worker.last_seen).as_millis());
                list.push(WorkerInfo {
                    worker: id.clone(),
                    machine: machine.clone(),
                    tasks: worker.tasks.iter().cloned().collect(),
                    principal: worker.principal.as_deref().map(str::to_owned),
                    node,
                    last_seen_ms: now_ms().saturating_sub(silent_ms.unwrap_or(u64::MAX)),
                });
            }
        }
        table.retain(|_, workers| !workers.is_empty());
        list
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Service {
    /// The workers of this node and of the other `members` that have responded, sorted by machine
    /// and id.
    pub(super) fn workers(&self, members: &[MemberStatus]) -> Vec<WorkerInfo> {
        let mut workers = self.tasks.workers.list(self.node.id().get(), Instant::now());
        let others = members.iter().filter(|member| member.node != self.node.id());
        for status in others.filter_map(|member| member.status.as_ref().ok()) {
            workers.extend(decode(published_workers(status)));
        }
        workers.sort_by_key(|worker| std::cmp::Reverse(worker.last_seen_ms));
        workers.sort_by(|a, b| a.machine.cmp(&b.machine).then(a.worker.cmp(&b.worker)));
        // A worker may poll at one node, and wait for cancellations at another.
        workers.dedup_by(|older, newer| {
            let is_same = older.machine == newer.machine && older.worker == newer.worker;
            if is_same {
                newer.tasks.append(&mut older.tasks);
                newer.tasks.sort_unstable();
                newer.tasks.dedup();
            }
            is_same
        });
        workers
    }

    /// Encodes this node's workers for its status.
    pub(in crate::service) fn encode_workers(&self, max_bytes: usize) -> Vec<u8> {
        encode(&self.workers(&[]), max_bytes)
    }

    /// Fills in [`TaskQueue::workers`], which the state machine cannot know.
    pub(in crate::service) fn count_workers(
        &self,
        queues: &mut [TaskQueue],
        members: &[MemberStatus],
    ) {
        let workers = self.workers(members);
        for queue in queues {
            let first = workers.partition_point(|worker| worker.machine < queue.machine);
            let of_machine = workers[first..].iter().take_while(|it| it.machine == queue.machine);
            queue.workers = of_machine.filter(|it| it.tasks.contains(&queue.task)).count() as u64;
        }
    }

    /// Records a request by the holder of `lease`. A worker without a free slot only renews, and a
    /// renewal does not name it. The lookup runs in the background, so that it delays no renewal.
    pub(super) fn note_holder(&self, context: &RequestContext, machine: &str, lease: Lease) {
        let lookup = self.clone().look_up_holder(context.clone(), machine.to_owned(), lease);
        tokio::spawn(timeout(LOOKUP_TIMEOUT, lookup));
    }

    async fn look_up_holder(
        self,
        context: RequestContext,
        machine: String,
        lease: Lease,
    ) -> Result<()> {
        let permit = self.shares.lookups.acquire(context.client.clone()).await;
        let view = query::local_view(&self.node).await?;
        let look_up = move || {
            // The lease has just been renewed, so the time does not matter.
            for leased in view.leased_tasks(&machine, &[lease], 0)? {
                if let Some(worker) = view.task(&machine, leased.id)?.worker {
                    self.tasks.workers.note(&context, &machine, &worker, &[leased.task], true);
                }
            }
            Ok(())
        };
        query::run(permit, look_up).await
    }
}

/// Encodes as many workers as fit, as a sequence of JSON objects. The kinds of workers are picked
/// round-robin, so that a large fleet does not make another queue seem to have none.
fn encode(workers: &[WorkerInfo], max_bytes: usize) -> Vec<u8> {
    let mut counts = BTreeMap::new();
    let mut turns = BTreeMap::<usize, Vec<&WorkerInfo>>::new();
    for worker in workers {
        let count = counts.entry((&worker.machine, &worker.tasks)).or_default();
        turns.entry(*count).or_default().push(worker);
        *count += 1;
    }
    let mut bytes = Vec::new();
    for json in turns.values().flatten().flat_map(serde_json::to_vec) {
        if bytes.len() + json.len() > max_bytes {
            break;
        }
        bytes.extend(json);
    }
    bytes
}

fn decode(bytes: &[u8]) -> impl Iterator<Item = WorkerInfo> {
    serde_json::Deserializer::from_slice(bytes).into_iter().map_while(std::result::Result::ok)
}

#[cfg(test)]
mod tests {
    use quorate::internal::MAX_METADATA_BYTES;

    use super::{
        Instant, MAX_BUSY_SILENCE, MAX_SILENCE, MAX_WORKERS_PER_MACHINE, Workers, decode, encode,
    };
    use crate::tests::support::Cluster;

    #[tokio::test]
    async fn a_worker_is_forgotten_after_a_silence_but_not_while_it_waits() {
        let context = Cluster::one().await.context_of("ann");
        let workers = Workers::default();
        workers.enter(&context, "job", "gone", &[]);
        workers.enter(&context, "mail", "waiting", &[]);
        let presence = workers.enter(&context, "job", "waiting", &[]);
        let now = Instant::now();
        let ids = |at| Vec::from_iter(workers.list(1, at).into_iter().map(|it| it.worker));
        assert_eq!(ids(now + MAX_SILENCE), ["waiting", "waiting"]);
        drop(presence);
        assert!(ids(now + 2 * MAX_SILENCE).is_empty());
    }

    #[tokio::test]
    async fn a_worker_with_leases_may_be_silent_longer_unless_it_has_waited_since() {
        let context = Cluster::one().await.context_of("ann");
        let workers = Workers::default();
        let cancellations = workers.enter(&context, "job", "killed", &[]);
        for id in ["busy", "killed", "stopped"] {
            workers.note(&context, "job", id, &[], true);
        }
        drop(cancellations);
        workers.enter(&context, "job", "stopped", &[]);
        let now = Instant::now();
        let ids = |at| Vec::from_iter(workers.list(1, at).into_iter().map(|it| it.worker));
        assert_eq!(ids(now + MAX_SILENCE), ["busy"]);
        assert!(ids(now + MAX_BUSY_SILENCE).is_empty());
    }

    #[tokio::test]
    async fn a_flood_of_workers_is_bounded_and_hides_no_other_machine() {
        let context = Cluster::one().await.context_of("ann");
        let workers = Workers::default();
        workers.note(&context, "quiet", "only", &[], true);
        for number in 0..MAX_WORKERS_PER_MACHINE + 10 {
            workers.note(&context, "flood", &format!("{number:0128}"), &["t".repeat(64)], true);
        }
        let list = workers.list(1, Instant::now());
        assert_eq!(list.len(), MAX_WORKERS_PER_MACHINE + 1);
        let encoded = encode(&list, MAX_METADATA_BYTES);
        assert!(encoded.len() <= MAX_METADATA_BYTES);
        assert!(decode(&encoded).count() < list.len());
        assert!(decode(&encoded).any(|worker| worker.machine == "quiet"));
    }
}
