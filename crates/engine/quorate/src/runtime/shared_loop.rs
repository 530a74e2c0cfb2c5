//! Lets the thread that has an event run the turn for it, if the event loop is idle.
//!
//! Waking another thread costs more than a turn, and a lone request would do so at every step. Only
//! an event that finds the loop busy goes through the inbox, where it shares a turn with others. An
//! Asio strand dispatches its handlers in the same way.

use std::borrow::BorrowMut;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::task::{Context, Poll};
use std::time::Instant;

use tokio::sync::Notify;

use super::event::Event;
use super::event_loop::EventLoop;
use super::supervisor::panicked;
use crate::error::NodeError;

/// An event loop, owned or borrowed, behind the lock that every turn holds.
pub(super) struct SharedLoop<L = EventLoop> {
    state: Mutex<State<L>>,
    /// Tells [`run`](Self::run) that another thread's turn has failed, or has changed what to wait for.
    changed: Notify,
}

struct State<L> {
    event_loop: L,
    /// When `run` wakes up by itself.
    deadline: Instant,
    /// Whether a queued proposal wakes `run`.
    awaits_proposals: bool,
    /// Why the loop has ended. No turn follows that.
    end: Option<Result<(), NodeError>>,
}

/// A handle with which other threads run turns. It does not keep the loop alive.
#[derive(Clone, Default)]
pub(crate) struct Dispatcher(Arc<OnceLock<Weak<SharedLoop>>>);

impl<L: BorrowMut<EventLoop>> SharedLoop<L> {
    pub(super) fn new(event_loop: L) -> SharedLoop<L> {
        let state =
            State { event_loop, deadline: Instant::now(), awaits_proposals: false, end: None };
        SharedLoop { state: Mutex::new(state), changed: Notify::new() }
    }

    /// Runs the turns for the inbox and for timers, until the node is stopped or fails. Cancel safe,
    /// because a turn contains no await point.
    pub(super) async fn run(&self) -> Result<(), NodeError> {
        let lock = || self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let mut events = Vec::new();
        let mut stopped = pin!(lock().event_loop.borrow().stop.clone().cancelled_owned());
        let mut timer = pin!(tokio::time::sleep_until(Instant::now().into()));
        loop {
            let receive = poll_fn(|context| lock().poll_turn(context, &mut events));
            tokio::select! {
                biased;
                () = &mut stopped => drop(lock().end.get_or_insert(Ok(()))),
                () = receive => {}
                () = &mut timer => lock().turn([]),
                () = self.changed.notified() => {}
            }
            let mut state = lock();
            if let Some(end) = &state.end {
                return end.clone();
            }
            state.deadline = state.event_loop.borrow().next_deadline();
            timer.as_mut().reset(state.deadline.into());
        }
    }
}

impl<L: BorrowMut<EventLoop>> State<L> {
    /// Runs a turn if something is queued for it. The events leave their queues under the lock of that
    /// turn, so no later one overtakes them.
    fn poll_turn(&mut self, context: &mut Context<'_>, events: &mut Vec<Event>) -> Poll<()> {
        let event_loop = self.event_loop.borrow_mut();
        let received =
            event_loop.inbox.poll_recv_many(context, events, event_loop.config.max_turn_len);
        assert!(received != Poll::Ready(0), "the workers and links keep the inbox open");
        self.awaits_proposals = !event_loop.defers_proposals();
        if self.awaits_proposals
            && let Poll::Ready(request) = event_loop.queued_proposals.poll_recv(context)
        {
            events.extend(request.map(Event::Propose));
        }
        if events.is_empty() {
            return Poll::Pending;
        }
        self.turn(events.drain(..));
        Poll::Ready(())
    }

    fn turn(&mut self, events: impl IntoIterator<Item = Event>) {
        if self.end.is_none() {
            let turn = catch_unwind(AssertUnwindSafe(|| self.event_loop.borrow_mut().turn(events)));
            let result = turn.unwrap_or_else(|panic| Err(panicked("event loop", panic)));
            self.end = result.is_err().then_some(result);
        }
    }
}

impl Dispatcher {
    /// Enables this handle and its clones.
    pub(super) fn attach(&self, shared: &Arc<SharedLoop>) {
        assert!(self.0.set(Arc::downgrade(shared)).is_ok(), "a node has one event loop");
    }

    /// Runs a turn for `event` on this thread, which never blocks. Returns the event instead if it
    /// has to go through the inbox.
    #[must_use]
    pub(crate) fn dispatch(&self, event: Event) -> Option<Event> {
        let Some(shared) = self.0.get().and_then(Weak::upgrade) else { return Some(event) };
        let Ok(mut state) = shared.state.try_lock() else { return Some(event) };
        if state.end.is_some() || !state.event_loop.is_idle_for(&event) {
            return Some(event);
        }
        state.turn([event]);
        if state.end.is_some()
            || state.event_loop.next_deadline() < state.deadline
            || !state.awaits_proposals && !state.event_loop.defers_proposals()
        {
            drop(state);
            shared.changed.notify_one();
        }
        None
    }
}
