//! Reports the registry's scheduling decisions to observers.

use quorate_api::task::Lease;

/// A scheduling decision of the registry, reported to a [`StateObserver`](crate::StateObserver).
///
/// The semantics leave open how much work an entry does, and partly in which order. The simulator's
/// model follows these choices, and checks that each is allowed and that no work is starved. A
/// choice never includes the result of its step.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Choice<'a> {
    /// Gives the machine with this name its turn in a wake entry.
    Turn(&'a str),
    /// Works on an instance.
    Instance(InstanceName<'a>, InstanceChoice<'a>),
    /// Works on the run with this number.
    Run(u64, RunChoice),
    /// Tries to deliver a message.
    Deliver(MessageName<'a>),
    /// Tries to tell a sender that its message was rejected.
    Return(MessageName<'a>),
    /// Ends the lease or the delay of the task with this number.
    Expire(u64),
    /// Checks that the task with this number has not been cancelled, before starting it.
    Consider(u64),
    /// Starts an attempt.
    Start(Lease),
    /// Repairs the incident with this id, which an operator has selected.
    Repair(u64),
    /// Works on the bulk job with this id.
    Bulk(u64, BulkChoice<'a>),
}

/// What a [`Choice::Bulk`] does.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum BulkChoice<'a> {
    /// Begins a step, which lasts until `Pause` or `End`.
    Begin,
    /// Leaves the rest to a later step.
    Pause {
        /// The id of the last instance that the job has passed.
        after: Option<&'a str>,
        /// The number of the next incident or task.
        next: u64,
    },
    /// Ends the job.
    End,
}

/// What a [`Choice::Instance`] does.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum InstanceChoice<'a> {
    /// Fires the instance's overdue timers, because it is the most overdue in its machine.
    Wake,
    /// Fires the instance's overdue timers before other work on it.
    CatchUp,
    /// Tries a timer again.
    RetryTimer {
        /// The path of the timer's state, or empty at the top level.
        state: &'a str,
        /// The name of the timer.
        name: &'a str,
    },
    /// Tries the `onDone` of its `compensate` state again.
    RetryCompensation,
    /// Takes its `always` transitions, because it heads a queue whose limit has a free slot.
    Dequeue,
    /// Tries those transitions again.
    RetryAlways,
    /// Offers it the deferred cancel event of its parent again.
    RetryCancel,
    /// Delays the instance's next due step, because its consecutive steps have spent their budget.
    PauseEarly {
        /// The number of those consecutive steps.
        steps: usize,
    },
}

/// What a [`Choice::Run`] does. An item is identified by its index.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum RunChoice {
    /// Gives a new run its number.
    Open,
    /// Begins a job of the run. The next five choices are parts of such a job.
    Advance,
    /// Cancels an item.
    CancelItem(u32),
    /// Evaluates `forEach`.
    CountItems,
    /// Starts the next item.
    StartItem,
    /// Leaves out the remaining children of an abandoned run, because its parent has been erased.
    SkipItems,
    /// Asks a child to stop.
    CancelChild(u32),
    /// Continues the retry of an item that has waited for a limit.
    RetryItem(u32),
    /// Applies the oldest report of a child.
    TakeReport(u32),
    /// Erases the incident of an item, or that of the run itself.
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
    /// The sender, and the revision with which it has sent the message. `None` for a caller.
    pub sender: Option<(InstanceName<'a>, u64)>,
    /// The receiver.
    pub receiver: InstanceName<'a>,
    /// The name of the event.
    pub event: &'a str,
    /// Its payload as JSON.
    pub data: Option<&'a str>,
    /// When it was sent, or else deferred, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Whether the message was blocked, as waiting work or as an incident.
    pub is_blocked: bool,
}
