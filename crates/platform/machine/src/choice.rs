//! The choices that the rules leave to the registry.

use quorate_api::task::Lease;

/// A step that the registry takes by its own choice, for a [`StateObserver`](crate::StateObserver).
///
/// The rules leave open how much work an entry does, and partly in which order. The simulator's model
/// follows these choices, and checks that each is allowed and that no work is starved. A choice never
/// tells the result of its step.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Choice<'a> {
    /// Gives the machine with this name its turn in a timer entry.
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
    /// Finds out whether the task with this number is still wanted, in order to start it.
    Consider(u64),
    /// Starts an attempt.
    Start(Lease),
    /// Looks at the incident with this id, which an operator has selected.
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
    /// Fires its overdue timers, because no instance of its machine is more overdue.
    Wake,
    /// Fires its overdue timers on another occasion.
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
    /// Tries its next deferred event again.
    RetryDeferred,
    /// Pauses whatever is due next, because its steps in a row have spent their budget.
    PauseEarly {
        /// The number of those steps.
        steps: usize,
    },
}

/// What a [`Choice::Run`] does. An item is given by its index.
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
    /// Takes the oldest report of a child.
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
    /// Whether it has been waiting, or an incident.
    pub is_blocked: bool,
}
