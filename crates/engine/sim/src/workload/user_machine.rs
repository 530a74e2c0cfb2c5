//! Runs a user's state machine in the simulator. Commands, replies and states become bytes here, so
//! the rest of the simulator needs no type parameter.

use std::fmt;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quorate_replica::state_machine::{Context, Database, DecodeError, Digest, OnDisk, Snapshot};
use quorate_store::MemoryStore;

use crate::rng::{HASH_START, Rng, hash_bytes};
use crate::world::format;

/// The functions that create a user's state machine, generate its commands, and format commands and
/// replies.
#[derive(Clone)]
pub(crate) struct UserFactory {
    /// Creates an instance of the user's state machine.
    pub(crate) machine: Arc<MakeMachine>,
    /// Whether the state machine uses the store that it is given.
    pub(crate) is_on_disk: bool,
    /// Whether it has a database of its own instead.
    pub(crate) has_database: bool,
    /// Generates a random, encoded command for the user's state machine.
    pub(crate) command: Arc<dyn Fn(&mut Rng) -> Bytes + Send + Sync>,
    /// Whether an encoded command requires the second of the two simulated feature levels.
    pub(crate) needs_last_level: Arc<dyn Fn(&Bytes) -> bool + Send + Sync>,
    /// Formats an encoded command as text.
    pub(crate) show_command: fn(&Bytes) -> String,
    /// Formats an encoded reply as text.
    pub(crate) show_reply: fn(&Bytes) -> String,
    /// Decodes a command and encodes it again.
    pub(crate) recode_command: fn(&Bytes) -> Result<Bytes, DecodeError>,
    pub(crate) read_reply: Arc<ReadReply>,
    /// The release that the nodes run first, if they are upgraded to this one.
    pub(crate) previous: Option<Box<UserFactory>>,
}

/// Decodes a reply, and returns the part of it that a later release must not change.
pub(crate) type ReadReply = dyn Fn(&Bytes) -> Result<Bytes, DecodeError> + Send + Sync;

impl UserFactory {
    /// A state machine in its initial state, with a store or a database of its own if it needs one.
    pub(crate) fn fresh(&self) -> Box<dyn Machine> {
        let mut machine = (self.machine)(MemoryStore::new(), 0);
        if let Some(storage) = machine.on_disk().filter(|_| self.is_on_disk) {
            storage.open(Path::new("state")).expect("an empty store opens");
        }
        machine.open_scratch_database().expect("`Database::open` creates a database");
        machine
    }

    /// Formats a command as text. Returns `"wake()"` if `command` is `None`.
    pub(crate) fn show(&self, command: Option<&Bytes>) -> String {
        let Some(command) = command else { return "wake()".to_owned() };
        match &self.previous {
            Some(previous) if (self.recode_command)(command).is_err() => {
                (previous.show_command)(command)
            }
            Some(_) | None => (self.show_command)(command),
        }
    }
}

/// Makes a state machine. One that keeps its state on disk gets its store and the size of its cache
/// in bytes, and is not opened yet.
pub(crate) type MakeMachine = dyn Fn(MemoryStore, u64) -> Box<dyn Machine> + Send + Sync;

/// A user's state machine, with encoded commands and replies.
pub(crate) trait Machine: Send {
    /// Applies a command, or calls `wake` for `None`.
    fn apply(&mut self, context: &Context, command: Option<&Bytes>) -> ApplyResult;
    fn wake_at_ms(&self) -> Option<u64>;
    fn max_feature_level(&self) -> u16;
    fn digest(&self) -> Option<Digest>;
    /// As [`ApplyResult::state`].
    fn state(&self) -> io::Result<Bytes>;
    fn snapshot(&self) -> io::Result<Bytes>;
    fn restore(&mut self, snapshot: &[u8]) -> io::Result<()>;
    fn on_disk(&mut self) -> Option<&mut dyn OnDisk>;
    fn database(&mut self) -> Option<&mut dyn Database>;
    /// Opens the database, if there is one, for a machine that is on no node. It then commits after
    /// each change, so that it always has a snapshot.
    fn open_scratch_database(&mut self) -> io::Result<()>;
    /// Captures a snapshot at the feature level of the simulated cluster.
    fn capture(&self, level: u16) -> Snapshot;
}

/// The result of applying one command to the user's state machine.
#[derive(Default)]
pub(crate) struct ApplyResult {
    /// The encoded reply to the command; `None` after `wake`.
    pub(crate) reply: Option<Bytes>,
    /// The time of the next timer after the command.
    pub(crate) wake_at_ms: Option<u64>,
    /// The snapshot of the state after the command. The database of a node has none until it commits.
    pub(crate) snapshot: Option<Bytes>,
    /// The bytes by which states are compared: the snapshot, or the output of the user's `state`
    /// closure.
    pub(crate) state: Option<Bytes>,
    /// A rule that the state machine broke at this command, such as the user's invariant.
    pub(crate) broken: Option<FailedCheck>,
}

/// A violation that is detected on a single state machine, without a comparison between nodes.
#[derive(Clone, Debug)]
pub(crate) struct FailedCheck {
    pub(crate) rule: &'static str,
    pub(crate) what: String,
}

/// One instance of the user's state machine. It runs on a node, or replays the log for the final
/// check.
pub(crate) struct UserMachine {
    pub(crate) factory: UserFactory,
    /// Where the state machine runs, for example a node's name. Used in panic messages.
    pub(crate) place: String,
    machine: Box<dyn Machine>,
    /// Whether the machine uses a node's store.
    is_on_node: bool,
    /// The time of the next timer of the state machine.
    pub(crate) wake_at_ms: Option<u64>,
    /// The snapshot of the user's state machine after the last applied command; `None` before the
    /// first command.
    snapshot: Option<Bytes>,
    /// The result of each applied command, for the comparison between nodes.
    record: Vec<ApplyRecord>,
    /// The last record, if its state will be known only at the next commit of the database.
    incomplete: Option<ApplyRecord>,
}

/// The record of one command on the user's state machine: the reply, and the state afterwards.
#[derive(Clone, Debug)]
pub(crate) struct ApplyRecord {
    /// The `Context` that the state machine received with the command: entry id, timestamp and
    /// other data of the log entry.
    pub(crate) context: Context,
    /// The encoded command; `None` for a call of `wake`.
    pub(crate) command: Option<Bytes>,
    /// The encoded reply to the command; `None` after `wake`.
    pub(crate) reply: Option<Bytes>,
    /// The time of the next timer after the command.
    pub(crate) wake_at_ms: Option<u64>,
    /// The hash of the state after the command, if that is known.
    pub(crate) state_hash: Option<u64>,
    pub(crate) digest: Option<Digest>,
    /// The first bytes of the state after the command, for failure messages.
    pub(crate) state_shown: Bytes,
    /// A rule that the state machine broke at this command, such as the user's invariant.
    pub(crate) broken: Option<FailedCheck>,
}

impl ApplyRecord {
    fn set_state(&mut self, state: &[u8]) {
        self.state_hash = Some(hash_bytes(HASH_START, state));
        self.state_shown = Bytes::copy_from_slice(&state[..state.len().min(MAX_STATE_SHOWN_BYTES)]);
    }
}

impl UserMachine {
    /// Creates the user's state machine in its initial state.
    pub(crate) fn new(factory: UserFactory, place: String) -> UserMachine {
        let machine = factory.fresh();
        let wake_at_ms = machine.wake_at_ms();
        let snapshot = None;
        let record = Vec::new();
        UserMachine {
            factory,
            place,
            machine,
            is_on_node: false,
            wake_at_ms,
            snapshot,
            record,
            incomplete: None,
        }
    }

    /// Creates a state machine on a node's store. It must be opened before it is used.
    pub(crate) fn on_store(
        factory: UserFactory,
        place: String,
        store: &MemoryStore,
        cache_bytes: u64,
    ) -> UserMachine {
        let machine = (factory.machine)(store.clone(), cache_bytes);
        let wake_at_ms = None;
        let snapshot = None;
        let record = Vec::new();
        UserMachine {
            factory,
            place,
            machine,
            is_on_node: true,
            wake_at_ms,
            snapshot,
            record,
            incomplete: None,
        }
    }

    /// The storage of a machine from [`on_store`](Self::on_store).
    pub(crate) fn storage(&mut self) -> &mut dyn OnDisk {
        self.machine.on_disk().expect("`Simulation::on_disk` needs `StateMachine::on_disk`")
    }

    /// Takes note of a state that was opened or cleared.
    pub(crate) fn reload(&mut self) -> io::Result<()> {
        self.snapshot = Some(self.machine.snapshot()?);
        self.wake_at_ms = self.machine.wake_at_ms();
        Ok(())
    }

    /// Applies a command and returns the reply. With `None` it calls `wake`, which has no reply.
    ///
    /// # Panics
    /// If the state machine panics. The node, the entry and the command are added to the panic
    /// message.
    pub(crate) fn apply(&mut self, context: &Context, command: Option<&Bytes>) -> Option<Bytes> {
        let result = catch_unwind(AssertUnwindSafe(|| self.machine.apply(context, command)));
        let ApplyResult { reply, wake_at_ms, snapshot, state, broken } =
            result.unwrap_or_else(|panic| {
                let shown = self.factory.show(command);
                let message = format::panic(panic.as_ref());
                let text = format!(
                    "{message}\n  in the state machine of {}, at {}, applying {shown}",
                    self.place, context.entry
                );
                resume_unwind(Box::new(text))
            });
        self.snapshot = snapshot;
        self.wake_at_ms = wake_at_ms;
        let mut record = ApplyRecord {
            context: context.clone(),
            command: command.cloned(),
            wake_at_ms,
            reply: reply.clone(),
            digest: self.machine.digest(),
            state_hash: None,
            state_shown: Bytes::new(),
            broken,
        };
        match state {
            Some(state) => record.set_state(&state),
            None => self.incomplete = Some(record.clone()),
        }
        self.record.push(record);
        reply
    }

    /// The results of the applied commands, starting at position `from`.
    pub(crate) fn records_from(&self, from: usize) -> &[ApplyRecord] {
        self.record.get(from..).unwrap_or(&[])
    }

    /// How many commands have been applied.
    pub(crate) fn records_len(&self) -> usize {
        self.record.len()
    }

    /// The last snapshot; none before the first command.
    pub(crate) fn snapshot(&self) -> Option<&Bytes> {
        self.snapshot.as_ref()
    }

    /// Captures the state for a node's snapshot; none if it is still the initial one.
    pub(crate) fn capture(&self, level: u16) -> Option<Snapshot> {
        if self.factory.has_database {
            return Some(self.machine.capture(level));
        }
        let snapshot = self.snapshot.clone()?;
        Some(Box::new(move |out| out.write_all(&snapshot)))
    }

    /// Restores the state machine from `snapshot`. `None` resets it to its initial state.
    ///
    /// # Errors
    /// When the state machine cannot read the snapshot.
    pub(crate) fn restore(&mut self, snapshot: Option<Bytes>) -> io::Result<()> {
        if !self.is_on_node {
            self.machine = self.factory.fresh();
        }
        if let Some(snapshot) = &snapshot {
            self.machine.restore(snapshot)?;
        }
        self.snapshot = snapshot;
        self.wake_at_ms = self.machine.wake_at_ms();
        Ok(())
    }
}

/// # Databases
///
/// No fault reaches the files of a database, so each error is a bug, and ends the run with a panic.
impl UserMachine {
    pub(crate) fn open_database(&mut self, directory: &Path) -> Option<Vec<u8>> {
        let record = self.call_database("open", |database| database.open(directory));
        self.incomplete = None;
        self.wake_at_ms = self.machine.wake_at_ms();
        record
    }

    pub(crate) fn check_integrity(&mut self) {
        self.call_database("check_integrity", |database| database.check_integrity());
    }

    /// Commits, and records the last command again, now with its state.
    pub(crate) fn commit(&mut self, record: &[u8]) {
        self.call_database("commit", |database| database.commit(record));
        if let Some(mut last) = self.incomplete.take() {
            match write_snapshot(self.machine.capture(last.context.level)) {
                Ok(snapshot) => last.set_state(&snapshot),
                Err(failed) => last.broken = Some(failed),
            }
            self.record.push(last);
        }
    }

    fn call_database<T>(
        &mut self,
        method: &str,
        call: impl FnOnce(&mut dyn Database) -> io::Result<T>,
    ) -> T {
        let result = call(self.machine.database().expect("the state machine has a database"));
        result.unwrap_or_else(|error| {
            panic!("`Database::{method}` failed on {}: {error}", self.place)
        })
    }
}

pub(crate) fn write_snapshot(write: Snapshot) -> Result<Bytes, FailedCheck> {
    let mut snapshot = Vec::new();
    match write(&mut snapshot) {
        Ok(()) => Ok(snapshot.into()),
        Err(error) => {
            Err(FailedCheck { rule: "a snapshot can be written", what: error.to_string() })
        }
    }
}

impl fmt::Debug for UserFactory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Invitation").finish_non_exhaustive()
    }
}

/// How many bytes of a state a message shows at most.
pub(crate) const MAX_STATE_SHOWN_BYTES: usize = 300;

/// The counter of the commands whose reply has reached a client.
pub(crate) const ACKNOWLEDGED: &str = "user command acknowledged";
