//! The `take` requests that wait for an instance, and the task that wakes them.
//!
//! Waiters do not poll. One task follows the feed of each machine that has waiters, and offers each
//! instance that arrives in a state to the longest-waiting request that could take it. That request
//! wakes and proposes; if it does not take the instance, the next one gets the offer.
//!
//! An instance can also become available without changing: a limit or a sequence releases it, or a
//! guard reads the time. The task then offers the front of the queue. Only if the queue is longer
//! than that do the waiters search it themselves. Both are paced by their cost, so that they take a
//! small share of a core however many requests wait.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_machine::{LogPosition, Offers, QueryError, Registry, TakeCommand, View, Waiter};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::Service;
use crate::error::Result;
use crate::query;

/// Changes within this time share one round of offers.
const MIN_ROUND_INTERVAL: Duration = Duration::from_millis(5);
/// How often the task looks at guards that read the time, and at work that it has put off.
const TICK: Duration = Duration::from_millis(100);
/// How long a slow waiter can keep an instance from the others.
const MAX_RESERVATION: Duration = Duration::from_secs(1);
/// The pause after a search that may have been needless, per unit of work. A unit takes roughly a
/// hundredth of this.
const PAUSE_PER_UNIT: Duration = Duration::from_micros(10);
/// What a waiter's own search costs beyond its metered work: a read and a change of threads.
const SEARCH_COST: usize = 500;

/// The waiting requests of a server.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    lines: Mutex<HashMap<String, Line>>,
    /// Tells the task that a waiter has parked or has returned instances.
    changed: Notify,
    /// How many scans have started.
    #[cfg(test)]
    pub(super) searches: std::sync::atomic::AtomicUsize,
}

/// The waiters of one machine.
#[derive(Debug, Default)]
struct Line {
    /// In the order of arrival.
    entries: BTreeMap<u64, Entry>,
    next_ticket: u64,
    /// The parked waiters know all events up to here. `None` if none is parked, and during a round.
    seen: Option<LogPosition>,
    /// Instances that were offered but not taken.
    returned: Vec<String>,
    /// Whether instances may have become available without changing.
    may_unblock: bool,
    /// The front of the queue is not offered again before this time.
    front_paused_until: Option<Instant>,
}

#[derive(Debug)]
struct Entry {
    state: String,
    /// Only the task locks this.
    waiter: Arc<Mutex<Waiter>>,
    parked: Option<Parked>,
    /// The instances for which the waiter was woken, and when.
    reserved: Option<(Vec<String>, Instant)>,
}

#[derive(Debug)]
struct Parked {
    wake: oneshot::Sender<Wake>,
    depends_on_time: bool,
    /// Whether an instance may be available that was not offered.
    is_stale: bool,
    /// When the waiter parked, and what its last search cost.
    since: Instant,
    cost: usize,
}

/// Why a waiter was woken.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(super) enum Wake {
    /// An instance is available.
    Offer,
    /// An instance may be available, and the waiter should look for it.
    Search,
}

/// The result of a search that found nothing.
pub(super) struct Empty {
    /// The position in the feed at which no instance was available.
    pub(super) position: LogPosition,
    pub(super) depends_on_time: bool,
    /// In the units of a meter.
    pub(super) cost: usize,
}

/// A request's place among the waiters. It keeps it until it ends, even if it loses a race.
pub(super) struct Place<'a> {
    waiters: &'a Waiters,
    machine: String,
    ticket: u64,
}

/// What one round of offers needs to know about a line.
struct Round {
    after: LogPosition,
    states: BTreeSet<String>,
    parked: Vec<(u64, Arc<Mutex<Waiter>>)>,
    reserved: BTreeSet<String>,
    returned: Vec<String>,
    may_unblock: bool,
    is_front_paused: bool,
}

/// What a round has found.
struct Outcome {
    through: LogPosition,
    is_unknown: bool,
    may_unblock: bool,
    offers: Offers,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn pause(cost: usize) -> Duration {
    PAUSE_PER_UNIT.saturating_mul(u32::try_from(cost).unwrap_or(u32::MAX))
}

impl Waiters {
    pub(super) fn join(&self, take: &TakeCommand, actor: Option<String>) -> Place<'_> {
        let waiter = Arc::new(Mutex::new(Waiter::new(take.clone(), actor)));
        let mut lines = lock(&self.lines);
        let line = lines.entry(take.machine.clone()).or_default();
        let ticket = line.next_ticket;
        line.next_ticket += 1;
        let entry = Entry { state: take.state.clone(), waiter, parked: None, reserved: None };
        line.entries.insert(ticket, entry);
        Place { waiters: self, machine: take.machine.clone(), ticket }
    }
}

#[cfg(test)]
impl Waiters {
    pub(crate) fn len(&self) -> usize {
        lock(&self.lines).values().map(|line| line.entries.len()).sum()
    }

    pub(crate) fn searches(&self) -> usize {
        self.searches.load(std::sync::atomic::Ordering::Relaxed)
    }

    pub(crate) fn parked(&self) -> usize {
        let lines = lock(&self.lines);
        lines.values().flat_map(|line| line.entries.values()).flat_map(|it| &it.parked).count()
    }
}

impl Place<'_> {
    /// Waits until an instance may have become available since the search that gave `empty`.
    pub(super) async fn park(&self, Empty { position, depends_on_time, cost }: Empty) -> Wake {
        let (wake, woken) = oneshot::channel();
        self.update(|line| {
            line.release(self.ticket, &[]);
            // Going back repeats some offers, but then no event escapes this waiter.
            line.rewind(position);
            let since = Instant::now();
            if let Some(entry) = line.entries.get_mut(&self.ticket) {
                entry.parked = Some(Parked { wake, depends_on_time, is_stale: false, since, cost });
            }
        });
        woken.await.unwrap_or(Wake::Search)
    }

    /// Leaves the line with the instances `taken`, which need no other worker.
    pub(super) fn leave(self, taken: &[&str]) {
        self.update(|line| line.release(self.ticket, taken));
    }

    fn update(&self, change: impl FnOnce(&mut Line)) {
        let mut lines = lock(&self.waiters.lines);
        let Some(line) = lines.get_mut(&self.machine) else { return };
        change(line);
        if line.entries.is_empty() {
            lines.remove(&self.machine);
        }
        self.waiters.changed.notify_one();
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.update(|line| {
            line.release(self.ticket, &[]);
            line.entries.remove(&self.ticket);
        });
    }
}

impl Line {
    fn rewind(&mut self, position: LogPosition) {
        self.seen = Some(self.seen.map_or(position, |seen| seen.min(position)));
    }

    /// Ends a waiter's reservation. The instances that it has not `taken` are offered again.
    fn release(&mut self, ticket: u64, taken: &[&str]) {
        let reserved = self.entries.get_mut(&ticket).and_then(|entry| entry.reserved.take());
        let ids = reserved.into_iter().flat_map(|(ids, _)| ids);
        self.returned.extend(ids.filter(|id| !taken.contains(&id.as_str())));
    }

    /// Does what is due at `now`. Returns the position after which events need a round, and whether
    /// one is needed even without events; or `None` if no waiter is parked.
    fn tick(&mut self, now: Instant, is_tick: bool) -> Option<(LogPosition, bool)> {
        let (len, mut is_parked) = (self.entries.len(), false);
        for entry in self.entries.values_mut() {
            let expired = entry.reserved.take_if(|(_, since)| now >= *since + MAX_RESERVATION);
            self.returned.extend(expired.into_iter().flat_map(|(ids, _)| ids));
            let is_due = |parked: &mut Parked| {
                let cost = (parked.cost + SEARCH_COST).saturating_mul(len);
                parked.is_stale && now >= parked.since + pause(cost)
            };
            if let Some(parked) = entry.parked.take_if(is_due) {
                let _ = parked.wake.send(Wake::Search);
            }
            is_parked |= entry.parked.is_some();
            self.may_unblock |= is_tick && entry.parked.as_ref().is_some_and(|p| p.depends_on_time);
        }
        if !is_parked {
            // Each waiter searches before it parks.
            (self.seen, self.may_unblock) = (None, false);
            self.returned.clear();
        }
        let is_front_due = self.may_unblock && !self.is_front_paused(now);
        Some((self.seen?, is_front_due || !self.returned.is_empty()))
    }

    fn is_front_paused(&self, now: Instant) -> bool {
        self.front_paused_until.is_some_and(|until| now < until)
    }

    fn begin_round(&mut self, now: Instant) -> Option<Round> {
        let after = self.seen.take()?;
        let parked = self.entries.iter().filter(|(_, entry)| entry.parked.is_some());
        let states: BTreeSet<&String> = parked.clone().map(|(_, entry)| &entry.state).collect();
        let reserved = self.entries.values().flat_map(|entry| &entry.reserved);
        Some(Round {
            after,
            states: states.into_iter().cloned().collect(),
            parked: parked.map(|(ticket, entry)| (*ticket, Arc::clone(&entry.waiter))).collect(),
            reserved: reserved.flat_map(|(ids, _)| ids).cloned().collect(),
            is_front_paused: self.is_front_paused(now),
            // A returned instance may have kept others from a free slot of a limit.
            may_unblock: std::mem::take(&mut self.may_unblock) || !self.returned.is_empty(),
            returned: std::mem::take(&mut self.returned),
        })
    }

    /// Lets each waiter search for itself, after a round has failed. If the search fails too, its
    /// client gets the error and can try another node.
    fn wake_all(&mut self) {
        for parked in self.entries.values_mut().filter_map(|entry| entry.parked.take()) {
            let _ = parked.wake.send(Wake::Search);
        }
    }

    fn end_round(&mut self, round: &Round, outcome: Outcome, now: Instant) {
        let Outcome { through, is_unknown, may_unblock, offers } = outcome;
        self.rewind(through);
        if round.is_front_paused {
            self.may_unblock |= may_unblock;
        } else if may_unblock {
            self.front_paused_until = Some(now + pause(offers.cost));
        }
        for ((ticket, waiter), ids) in round.parked.iter().zip(offers.ids) {
            // The whole line may have been replaced during the round.
            let entry = self.entries.get_mut(ticket).filter(|it| Arc::ptr_eq(&it.waiter, waiter));
            let Some(entry) = entry else {
                self.returned.extend(ids);
                continue;
            };
            if is_unknown || !ids.is_empty() {
                let wake = if ids.is_empty() { Wake::Search } else { Wake::Offer };
                entry.reserved = Some((ids, now));
                if let Some(parked) = entry.parked.take() {
                    let _ = parked.wake.send(wake);
                }
            } else if let Some(parked) = &mut entry.parked {
                parked.is_stale |= offers.is_partial;
            }
        }
    }
}

impl Round {
    fn run(&self, machine: &str, view: &View, now_ms: u64) -> Result<Outcome, QueryError> {
        let changes = view.changes(machine, &self.states, self.after)?;
        let may_unblock = self.may_unblock || changes.may_unblock;
        let offers = if changes.is_unknown {
            Offers { ids: vec![Vec::new(); self.parked.len()], ..Offers::default() }
        } else {
            let mut guards: Vec<_> = self.parked.iter().map(|(_, waiter)| lock(waiter)).collect();
            let mut waiters: Vec<_> = guards.iter_mut().map(|guard| &mut **guard).collect();
            let ids = self.returned.iter().cloned().chain(changes.arrivals).collect();
            let and_front = may_unblock && !self.is_front_paused;
            view.offer(machine, (ids, and_front), &self.reserved, &mut waiters, now_ms)?
        };
        Ok(Outcome {
            through: changes.through,
            is_unknown: changes.is_unknown,
            may_unblock,
            offers,
        })
    }
}

/// Wakes the waiters. Leaves the node alone while none is parked.
pub(super) async fn dispatch(service: Service) {
    let (waiters, mut last_tick, mut read_at) = (&service.waiters, Instant::now(), None);
    loop {
        let (now, applied) = (Instant::now(), service.node.inspect(|status| status.applied_index));
        let is_tick = now >= last_tick + TICK;
        last_tick = if is_tick { now } else { last_tick };
        let lines: Vec<_> = (lock(&waiters.lines).iter_mut())
            .filter_map(|(machine, line)| Some((machine.clone(), line.tick(now, is_tick)?)))
            .collect();
        if lines.is_empty() {
            waiters.changed.notified().await;
            continue;
        }
        let (is_due, key) = (lines.iter().any(|(_, (_, is_due))| *is_due), (applied, lines));
        if is_due || read_at.as_ref() != Some(&key) {
            // After a round, the positions differ, so the loop goes on until nothing is left.
            let result = service.run_rounds(key.1.clone()).await;
            read_at = result.is_ok().then_some(key);
            sleep(result.map_or(TICK, |cost| MIN_ROUND_INTERVAL.max(pause(cost) / 10))).await;
            continue;
        }
        tokio::select! {
            () = waiters.changed.notified() => sleep(MIN_ROUND_INTERVAL).await,
            stopped = timeout(TICK, service.node.wait(|status| status.applied_index > applied)) => {
                if matches!(stopped, Ok(Err(_))) {
                    return;
                }
            }
        }
    }
}

impl Service {
    /// Runs a round for each of the `lines` that needs one. Returns the cost.
    async fn run_rounds(&self, lines: Vec<(String, (LogPosition, bool))>) -> Result<usize> {
        let needs_time = lines.iter().any(|(_, (_, is_due))| *is_due);
        // While a view exists, apply copies what it changes. So other machines' traffic gets none.
        let select = move |registry: &Registry| {
            let due = lines.into_iter().filter_map(|(machine, (seen, is_due))| {
                (is_due || registry.has_changes(&machine, seen)).then_some(machine)
            });
            let due: Vec<String> = due.collect();
            (!due.is_empty()).then(|| (due, registry.view()))
        };
        // This node's clock may disagree with the log's. The time of the last entry will do for the
        // instances that have just changed.
        let (selected, now_ms) = if needs_time {
            self.node.read_with_time(move |registry, now_ms| (select(registry), now_ms)).await?
        } else {
            let read = self.node.read_stale(select).await?;
            (read.value, read.timestamp_ms)
        };
        let Some((machines, view)) = selected else { return Ok(0) };
        let mut cost = 0;
        for machine in machines {
            let begin = |line: &mut Line| line.begin_round(Instant::now());
            let Some(round) = lock(&self.waiters.lines).get_mut(&machine).and_then(begin) else {
                continue;
            };
            let (view, name) = (view.clone(), machine.clone());
            let run = move || round.run(&name, &view, now_ms).map(|outcome| (round, outcome));
            let result = query::run(None, run).await;
            cost += result.as_ref().map_or(0, |(_, outcome)| outcome.offers.cost);
            if let Some(line) = lock(&self.waiters.lines).get_mut(&machine) {
                match result {
                    Ok((round, outcome)) => line.end_round(&round, outcome, Instant::now()),
                    Err(_) => line.wake_all(),
                }
            }
        }
        Ok(cost)
    }
}
