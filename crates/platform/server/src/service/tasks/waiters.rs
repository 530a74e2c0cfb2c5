//! The requests that wait for a task or a cancellation, and the dispatcher that wakes them.
//!
//! Whatever lets a task start is a log entry, even the end of a delay or of a rate's window. Such
//! entries signal a topic of their machine, and only then are its waiters looked at.
//!
//! Polls are woken in the order of their arrival, and only as many as there are tasks for. A woken
//! poll *claims* its `max` until it ends. If its client has gone instead, the next poll is woken.
//!
//! Polls for single keys that share a limit are woken in the order of their keys' [`Turn`]s instead.
//! Workers poll again every second, so their order of arrival says nothing about who was served last.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use foldhash::HashSet;
use quorate_api::task::{Lease, MAX_POLL_TASKS};
use quorate_machine::task::{LeaseRequest, Turn};
use quorate_machine::{QueryError, Topic, View};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep};

use super::Tasks;
use crate::error::{ApiError, Result};
use crate::query;
use crate::service::Service;
use crate::signals::Subscription;

/// After a long round the dispatcher pauses for as long as that took, up to this. So it reacts
/// promptly to a change on an idle node, and takes little from a busy one.
const MAX_PAUSE: Duration = Duration::from_millis(100);
/// Tokio's timers cannot measure a shorter pause, which would therefore delay a lone caller.
const MIN_PAUSE: Duration = Duration::from_millis(1);
/// A poll whose key is not next yields for a random time up to this. An idle follower learns of a
/// free slot with the next heartbeat, so the waiters of the leader would otherwise get them all.
const MAX_YIELD_MS: u64 = 100;

/// What a request waits for.
pub(super) enum Want {
    /// A task that can start. The names are sorted.
    Tasks(LeaseRequest),
    /// A cancelled lease of `worker` that is not among the `known` ones.
    Cancellations { worker: String, known: BTreeSet<Lease> },
}

#[derive(Default)]
pub(super) struct Waiters {
    lines: Mutex<Lines>,
    /// Tells the dispatcher that a waiter has joined or left.
    changed: Notify,
}

#[derive(Default)]
struct Lines {
    /// The waiters of each machine by ticket, which is the order of their arrival.
    by_machine: HashMap<String, BTreeMap<u64, Waiter>>,
    next_ticket: u64,
}

struct Waiter {
    want: Arc<Want>,
    topic: Topic,
    /// `None` once it has been woken.
    wake: Option<oneshot::Sender<Result<Duration>>>,
    /// Whether the last round has found nothing for it.
    is_parked: bool,
}

/// A request's slot among the waiters. Dropping it ends the wait and the claim.
pub(super) struct QueuedPoll<'a> {
    tasks: &'a Tasks,
    machine: String,
    ticket: u64,
    woken: oneshot::Receiver<Result<Duration>>,
}

/// One look at the waiters of a machine.
struct Round {
    machine: String,
    /// The waiters to look at, by ticket.
    due: BTreeMap<u64, Arc<Want>>,
    /// The requests that have been woken, and have not ended yet.
    woken: Vec<Arc<Want>>,
}

/// What a round has found for one waiter.
enum Verdict {
    Wake,
    /// There is nothing for it until its topic changes.
    Empty,
    /// There are tasks for it, but earlier polls are about to lease them.
    Claimed,
}

/// The maximum number of tasks that a poll for these names and this key can get. Most workers of a
/// machine ask for the same, and one lookup in a round then answers them all. The flag says whether
/// the worker may lease a suspect.
type Supply = HashMap<(Vec<String>, Option<String>, bool), u32>;

impl Want {
    /// The topic that changes whenever there may be something new for this want.
    fn topic(&self, machine: &str) -> Topic {
        match self {
            Want::Tasks(_) => Topic::tasks(machine),
            Want::Cancellations { .. } => Topic::cancellations(machine),
        }
    }
}

impl Tasks {
    /// Adds a waiter. The next round looks at it, so it misses nothing that happened before.
    pub(super) fn join(&self, machine: &str, want: Want) -> QueuedPoll<'_> {
        let (wake, woken) = oneshot::channel();
        let topic = want.topic(machine);
        let waiter = Waiter { want: Arc::new(want), topic, wake: Some(wake), is_parked: false };
        let mut lines = self.waiters.lock();
        let ticket = lines.next_ticket;
        lines.next_ticket += 1;
        lines.by_machine.entry(machine.to_owned()).or_default().insert(ticket, waiter);
        self.waiters.changed.notify_one();
        QueuedPoll { tasks: self, machine: machine.to_owned(), ticket, woken }
    }

    /// The number of waiters for which a round has found nothing.
    #[cfg(test)]
    pub(crate) fn parked(&self) -> usize {
        let lines = self.waiters.lock();
        let waiters = lines.by_machine.values().flat_map(BTreeMap::values);
        waiters.filter(|waiter| waiter.wake.is_some() && waiter.is_parked).count()
    }
}

impl QueuedPoll<'_> {
    /// Waits until there is something for this request, and returns how long it should yield to the
    /// waiters of other nodes. Fails if there can never be, as after the deletion of the machine.
    pub(super) async fn woken(&mut self) -> Result<Duration> {
        (&mut self.woken).await.map_err(ApiError::internal)?
    }
}

impl Drop for QueuedPoll<'_> {
    fn drop(&mut self) {
        let mut lines = self.tasks.waiters.lock();
        if let Some(line) = lines.by_machine.get_mut(&self.machine) {
            line.remove(&self.ticket);
            if line.is_empty() {
                lines.by_machine.remove(&self.machine);
            }
        }
        self.tasks.waiters.changed.notify_one();
    }
}

impl Waiters {
    fn lock(&self) -> MutexGuard<'_, Lines> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Subscribes to the topics of all waiters, and returns a round for each machine with a waiter
    /// that is not parked, or whose topic is among those that have `changed`.
    fn begin_rounds(
        &self,
        subscription: &mut Subscription,
        changed: &HashSet<Topic>,
    ) -> Vec<Round> {
        let mut lines = self.lock();
        let waiters = lines.by_machine.values().flat_map(BTreeMap::values);
        subscription.set_topics(waiters.map(|waiter| waiter.topic));
        let mut rounds = Vec::new();
        for (machine, line) in &mut lines.by_machine {
            let mut due = BTreeMap::new();
            let mut woken = Vec::new();
            for (ticket, waiter) in line {
                waiter.is_parked &= !changed.contains(&waiter.topic);
                if waiter.wake.is_none() {
                    woken.push(Arc::clone(&waiter.want));
                } else if !waiter.is_parked {
                    due.insert(*ticket, Arc::clone(&waiter.want));
                }
            }
            if !due.is_empty() {
                rounds.push(Round { machine: machine.clone(), due, woken });
            }
        }
        rounds
    }

    fn settle(
        &self,
        machine: &str,
        ticket: u64,
        verdict: Result<Verdict, QueryError>,
        pause: Duration,
    ) {
        let mut lines = self.lock();
        let waiter = lines.by_machine.get_mut(machine).and_then(|line| line.get_mut(&ticket));
        let Some(waiter) = waiter else { return };
        match verdict {
            Ok(Verdict::Empty) => waiter.is_parked = true,
            Ok(Verdict::Claimed) => {}
            Ok(Verdict::Wake) | Err(_) => {
                if let Some(wake) = waiter.wake.take() {
                    let _ = wake.send(verdict.map(|_| pause).map_err(ApiError::from));
                }
            }
        }
    }
}

impl Round {
    fn run(mut self, view: &View, waiters: &Waiters) {
        let mut supply = Supply::new();
        let mut due = Vec::from_iter(
            std::mem::take(&mut self.due)
                .into_iter()
                .map(|(ticket, want)| (self.turn(view, &want), ticket, want)),
        );
        due.sort_by_key(|(turn, ticket, _)| (*turn, *ticket));
        for (turn, ticket, want) in due {
            let verdict = self.judge(view, &want, &mut supply);
            if matches!(verdict, Ok(Verdict::Wake)) {
                self.woken.push(want);
            }
            let is_behind = turn.is_some_and(|turn| turn.is_behind);
            let pause_ms = if is_behind { fastrand::u64(..MAX_YIELD_MS) } else { 0 };
            waiters.settle(&self.machine, ticket, verdict, Duration::from_millis(pause_ms));
        }
    }

    fn turn(&self, view: &View, want: &Want) -> Option<Turn> {
        let Want::Tasks(request) = want else { return None };
        // If the store fails, `judge` reports that.
        view.turn(&self.machine, request).ok().flatten()
    }

    fn judge(&self, view: &View, want: &Want, supply: &mut Supply) -> Result<Verdict, QueryError> {
        let request = match want {
            Want::Tasks(request) => request,
            Want::Cancellations { worker, known } => {
                let leases = view.cancelled_leases(&self.machine, worker)?;
                let has_news = leases.iter().any(|lease| !known.contains(lease));
                return Ok(if has_news { Verdict::Wake } else { Verdict::Empty });
            }
        };
        let has_suspect = view.has_suspect_for(&self.machine, &request.worker)?;
        let mut startable = |key: &Option<String>| {
            let selection = (request.tasks.clone(), key.clone(), has_suspect);
            if let Some(count) = supply.get(&selection) {
                return Ok::<_, QueryError>(*count);
            }
            let all = LeaseRequest { max: MAX_POLL_TASKS, key: key.clone(), ..request.clone() };
            let count = view.startable_tasks(&self.machine, &all)?;
            supply.insert(selection, count);
            Ok(count)
        };
        let for_key = startable(&request.key)?;
        if for_key == 0 {
            return Ok(Verdict::Empty);
        }
        // Polls for different keys want different tasks, but still share the limits of the queue.
        let is_left = for_key > self.claimed(request, request.key.as_deref())
            && startable(&None)?.max(for_key) > self.claimed(request, None);
        Ok(if is_left { Verdict::Wake } else { Verdict::Claimed })
    }

    /// The maximum number of tasks with the names of `request`, and with `key` if there is one,
    /// that the woken polls may lease.
    fn claimed(&self, request: &LeaseRequest, key: Option<&str>) -> u32 {
        let mut claimed: u32 = 0;
        for want in &self.woken {
            if let Want::Tasks(other) = &**want
                && (key.is_none() || other.key.is_none() || other.key.as_deref() == key)
                && other.tasks.iter().any(|name| request.tasks.binary_search(name).is_ok())
            {
                claimed = claimed.saturating_add(other.max);
            }
        }
        claimed
    }
}

/// Wakes the waiters. Leaves the node alone while nothing changes for any of them.
pub(in crate::service) async fn dispatch(service: Service) {
    let waiters = &service.tasks.waiters;
    let mut subscription = service.signals.subscribe([]);
    loop {
        let changes = tokio::select! {
            changes = subscription.changed() => changes,
            () = waiters.changed.notified() => subscription.take(),
        };
        let started = Instant::now();
        let rounds = waiters.begin_rounds(&mut subscription, &changes.topics);
        if !rounds.is_empty() && run_rounds(&service, rounds).await.is_err() {
            // If the node stays unreadable, the interrupts of the requests end them.
            waiters.changed.notify_one();
            sleep(MAX_PAUSE).await;
        }
        if started.elapsed() > MIN_PAUSE {
            sleep(started.elapsed().min(MAX_PAUSE)).await;
        }
    }
}

async fn run_rounds(service: &Service, rounds: Vec<Round>) -> Result<()> {
    // The view must be newer than the claims. Otherwise it could still show the task of a poll
    // that has just ended, and another one would be woken for nothing.
    let view = query::local_view(&service.node).await?;
    let service = service.clone();
    let run = move || {
        for round in rounds {
            round.run(&view, &service.tasks.waiters);
        }
        Ok(())
    };
    query::run(None, run).await
}
