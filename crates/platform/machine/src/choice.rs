//! Reports the registry's scheduling decisions to observers.

use quorate_api::task::Lease;

/// A scheduling decision of the registry, reported to a [`StateObserver`](crate::StateObserver).
///
/// The semantics leave open how much work a log entry does, and partly in which order. The
/// simulator's reference model replays these choices, and checks that each is allowed and that no
/// work is starved. A choice says what is attempted, never with which result.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Choice<'a> {
    /// The scheduler starts the background work of the named machine in a wake entry.
    Turn(&'a str),
    /// The registry does background work on an instance, such as firing its timers.
    Instance(InstanceName<'a>, InstanceChoice<'a>),
    /// The registry works on the run (one execution of an invocation) with this number.
    Run(u64, RunChoice),
    /// The registry tries to deliver a message to its receiver.
    Deliver(MessageName<'a>),
    /// The registry tries to tell a sending instance that its message was rejected.
    Return(MessageName<'a>),
    /// The registry sends back a message that was deferred in an instance that is now deleted.
    Bounce(MessageName<'a>),
    /// The registry expires the lease, or ends the delay, of the task with this number.
    Expire(u64),
    /// Before starting the task with this number, the registry checks that it was not cancelled.
    Consider(u64),
    /// The registry starts an attempt of a task under this lease.
    Start(Lease),
    /// The registry repairs the incident with this id, at an operator's request.
    Repair(u64),
    /// The registry works on the bulk job with this id.
    Bulk(u64, BulkChoice<'a>),
}

/// What a [`Choice::Bulk`] does.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum BulkChoice<'a> {
    /// Begins a step of the bulk job. The step lasts until the next `Pause` or `End`.
    Begin,
    /// Ends the current step of the bulk job, and leaves the remaining items to a later step.
    Pause {
        /// The id of the last instance that the bulk job has scanned.
        after: Option<&'a str>,
        /// The sequence number of the next incident or task that the bulk job visits.
        next: u64,
    },
    /// Ends the bulk job, which has completed or failed.
    End,
}

/// What a [`Choice::Instance`] does.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum InstanceChoice<'a> {
    /// Fires the instance's overdue timers, because it has the earliest deadline in its machine.
    Wake,
    /// Fires the instance's overdue timers before other work on it.
    CatchUp,
    /// Retries a timer whose transition has failed.
    RetryTimer {
        /// The path of the timer's state, or empty at the top level.
        state: &'a str,
        /// The name of the timer.
        name: &'a str,
    },
    /// Retries the failed `onDone` transition of the instance's `compensate` state.
    RetryCompensation,
    /// Takes the `always` transitions of an instance that is first in the queue for a free slot.
    Dequeue,
    /// Retries the instance's `always` transitions, which have failed earlier.
    RetryAlways,
    /// Retries the deferred event with which the instance's parent has cancelled it.
    RetryCancel,
    /// Postpones the instance's next timer or deferred event, as catching up has spent its budget.
    PauseEarly {
        /// The number of timers and deferred events that the instance has just handled in a row.
        steps: usize,
    },
}

/// What a [`Choice::Run`] does to a run of an invocation. A `u32` is the index of an item.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum RunChoice {
    /// Opens a new run of an invocation, and assigns its number.
    Open,
    /// Begins a background job for the run, whose steps are `CancelItem` to `CancelChild`.
    Advance,
    /// Cancels the item (a task or a child) with this index.
    CancelItem(u32),
    /// Evaluates the invocation's `forEach`, to find the number of items in the run.
    CountItems,
    /// Starts the next task or child of the run.
    StartItem,
    /// Skips the children that the run has yet to create, because their parent was erased.
    SkipItems,
    /// Asks the child instance with this item index to stop.
    CancelChild(u32),
    /// Cancels a spawned run, because its instance was deleted.
    CancelSpawned,
    /// Resumes an operator's retry of the item with this index, after the retry had to wait.
    RetryItem(u32),
    /// Applies the queued outcome of the child instance with this item index.
    TakeReport(u32),
    /// Erases the incident of the item with this index, or of the run itself if `None`.
    Erase(Option<u32>),
}

/// The instance that a [`Choice`] is about.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct InstanceName<'a> {
    /// The machine's name.
    pub machine: &'a str,
    /// The id of the instance.
    pub id: &'a str,
}

/// The message, or the deferred event of a caller, that a [`Choice`] is about.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct MessageName<'a> {
    /// The sending instance and its revision at the time. `None` for a client's deferred event.
    pub sender: Option<(InstanceName<'a>, u64)>,
    /// The receiving instance.
    pub receiver: InstanceName<'a>,
    /// The name of the event.
    pub event: &'a str,
    /// The event's payload as JSON.
    pub data: Option<&'a str>,
    /// When the message was sent or the event deferred, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Whether the message was blocked, as waiting work or as an incident.
    pub is_blocked: bool,
}
