//! The state machine of the simulated workload. Each client appends unique values to a list, so a lost, repeated or invented write is
//! visible in the list. Some clients also send an event to a declared machine with each value; that machine rejects duplicate or early
//! events. Every apply updates a running hash, by which the nodes are compared at equal indexes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use quorate_machine::{Command, Limits, Registry, Reply, Trigger};
use quorate_raft::types::{EntryId, Index};
use quorate_replica::state_machine::{Codec, Context, DecodeError, Snapshot, StateMachine};

use crate::check::jobs::{Observed, is_job};
use crate::check::versions::VERSIONED;
use crate::rng::{HASH_START, hash_bytes, hash_word};

/// The built-in test state machine: a list of values for each client, declared machines, and timers.
#[derive(Clone, Debug)]
pub struct Ledger {
    lists: BTreeMap<u32, Vec<u64>>,
    registry: Registry,
    /// The pending timers, as pairs: the due time in milliseconds, and the `value` of the `Append` command that set the timer.
    timers: BTreeSet<(u64, u64)>,
    last: EntryId,
    fingerprint: u64,
    /// The log index and the hash of the state after each applied command, for the comparison between nodes.
    fingerprints: Vec<(Index, u64)>,
    /// A record of each job command and timeout, for the comparison with the model in `check/jobs.rs`.
    observed: Vec<Observed>,
    /// A reused buffer in which replies are encoded before they are hashed.
    scratch: Vec<u8>,
}

/// A command that appends a value to a client's list. It may also carry a command for a declared machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Append {
    /// The client that owns the list, or `SHARED`.
    pub client: u32,
    /// A value that this client appends once only.
    pub value: u64,
    /// An optional command for a declared machine. It is applied in the same step that adds `value` to the client's list.
    pub command: Option<Command>,
}

/// The reply to an `Append`: the log entry, and the position of the value in the list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Appended {
    /// The entry that was applied.
    pub entry: EntryId,
    /// The position of the value in the list, from 0.
    pub position: u64,
    /// The reply of the declared machine, if `Append::command` was set.
    pub reply: Option<Reply>,
}

impl Default for Ledger {
    fn default() -> Ledger {
        Ledger {
            lists: BTreeMap::new(),
            // The event feed is so small that old events are evicted in most runs.
            registry: Registry::with_limits(Limits { max_feed_bytes: 20_000, ..Limits::default() }),
            timers: BTreeSet::new(),
            last: EntryId::ZERO,
            fingerprint: HASH_START,
            fingerprints: Vec::new(),
            observed: Vec::new(),
            scratch: Vec::new(),
        }
    }
}

impl Ledger {
    /// The values of a client in the order in which they were appended.
    pub fn list(&self, client: u32) -> &[u64] {
        self.lists.get(&client).map_or(&[], Vec::as_slice)
    }

    /// The declared machines.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// When the earliest timer is due, in milliseconds since 1970.
    pub fn next_timer_ms(&self) -> Option<u64> {
        self.timers.first().map(|(due_ms, _)| *due_ms)
    }

    /// The last command that was applied.
    pub fn last(&self) -> EntryId {
        self.last
    }

    /// The running hash of all applied commands.
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// The number of records that `observed_from(0)` returns. The simulator keeps them to check the test state machine `jobs`: one for each job
    /// command, and one for each log entry that fired timeouts.
    pub fn observed_len(&self) -> usize {
        self.observed.len()
    }

    /// The commands and timeouts recorded for the check of the test state machine `jobs`, without the first `from` records.
    pub fn observed_from(&self, from: usize) -> &[Observed] {
        self.observed.get(from..).unwrap_or(&[])
    }

    /// Sets a timer for some of the appended values. The hash of `value` decides whether a timer is set, and with which delay.
    fn set_timer(&mut self, now_ms: u64, value: u64) {
        let drawn = hash_word(HASH_START, value);
        if drawn.is_multiple_of(TIMER_EVERY) {
            let delays = [0, 1, 20, 300, 2_000];
            let delay_ms = delays[usize::from(drawn.to_le_bytes()[7]) % delays.len()];
            self.timers.insert((now_ms + delay_ms, value));
        }
    }

    /// How many commands have been applied.
    pub fn fingerprints_len(&self) -> usize {
        self.fingerprints.len()
    }

    /// The log index and the state hash after each applied command, without the first `from` commands.
    pub fn fingerprints_from(&self, from: usize) -> &[(Index, u64)] {
        self.fingerprints.get(from..).unwrap_or(&[])
    }
}

impl StateMachine for Ledger {
    type Command = Append;
    type Reply = Appended;

    fn apply(&mut self, context: &Context, command: Append) -> Appended {
        assert!(context.entry.index > self.last.index, "commands are applied in the order of the log");
        self.last = context.entry;
        let words = [
            context.entry.term.0,
            context.entry.index.0,
            context.timestamp_ms,
            u64::from(command.client),
            command.value,
            // Hash the feature level too: a node that applied a command at a different level than its peers then gets a different state.
            u64::from(context.level),
        ];
        self.fingerprint = words.into_iter().fold(self.fingerprint, hash_word);
        let list = self.lists.entry(command.client).or_default();
        let position = list.len() as u64;
        list.push(command.value);
        // Simulated upgrades do not affect declared machines: their commands are always applied at the highest feature level.
        let newest = context.clone().with_level(self.registry.max_feature_level());
        let job = command.command.as_ref().filter(|command| is_job(command)).cloned();
        let reply = command.command.map(|command| self.registry.apply(&newest, command));
        if let (Some(job), Some(reply)) = (job, &reply) {
            let asked = Some((job, reply.clone()));
            self.observed.push(Observed::new(
                context.entry.index,
                context.timestamp_ms,
                asked,
                &self.registry,
            ));
        }
        if let Some(reply) = &reply {
            self.scratch.clear();
            reply.encode(&mut self.scratch);
            self.fingerprint = hash_bytes(self.fingerprint, &self.scratch);
        }
        self.set_timer(context.timestamp_ms, command.value);
        self.fingerprints.push((context.entry.index, self.fingerprint));
        Appended { entry: context.entry, position, reply }
    }

    fn wake_at_ms(&self) -> Option<u64> {
        [self.next_timer_ms(), self.registry.wake_at_ms()].into_iter().flatten().min()
    }

    /// Fires one timer in each call. Several due timers need several calls.
    fn wake(&mut self, context: &Context) {
        assert!(context.entry.index > self.last.index, "timers fire in the order of the log");
        self.last = context.entry;
        if self.registry.wake_at_ms().is_some_and(|at_ms| at_ms <= context.timestamp_ms) {
            self.registry.wake(context);
            self.observed.push(Observed::new(
                context.entry.index,
                context.timestamp_ms,
                None,
                &self.registry,
            ));
            let count = self.registry.count(VERSIONED).map(|count| count.states);
            let states = count.into_iter().flatten().map(|(_, instances)| instances);
            let words =
                [context.entry.index.0, self.registry.wake_at_ms().unwrap_or(0)].into_iter().chain(states);
            self.fingerprint = words.fold(self.fingerprint, hash_word);
            self.fingerprints.push((context.entry.index, self.fingerprint));
            return;
        }
        let (due_ms, value) = self.timers.pop_first().expect("wake is called only when a timer is set");
        assert!(due_ms <= context.timestamp_ms, "no timer fires early");
        let words = [context.entry.index.0, context.timestamp_ms, due_ms, value];
        self.fingerprint = words.into_iter().fold(self.fingerprint, hash_word);
        self.fingerprints.push((context.entry.index, self.fingerprint));
    }

    fn snapshot(&self, level: u16) -> Snapshot {
        let (lists, registry) = (self.lists.clone(), self.registry.snapshot(level));
        let timers = self.timers.clone();
        let (last, fingerprint) = (self.last, self.fingerprint);
        Box::new(move |out| {
            for word in [last.term.0, last.index.0, fingerprint] {
                out.write_all(&word.to_le_bytes())?;
            }
            out.write_all(&(timers.len() as u64).to_le_bytes())?;
            for (due_ms, value) in &timers {
                out.write_all(&due_ms.to_le_bytes())?;
                out.write_all(&value.to_le_bytes())?;
            }
            let values: usize = lists.values().map(Vec::len).sum();
            out.write_all(&(values as u64).to_le_bytes())?;
            let mut block = Vec::with_capacity(16 * VALUES_AT_ONCE);
            for (client, list) in &lists {
                for values in list.chunks(VALUES_AT_ONCE) {
                    block.clear();
                    let words = values.iter().flat_map(|value| [u64::from(*client), *value]);
                    block.extend(words.flat_map(u64::to_le_bytes));
                    out.write_all(&block)?;
                }
            }
            registry(out)
        })
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        *self = Ledger::default();
        self.last = EntryId::new(word(source)?, word(source)?);
        self.fingerprint = word(source)?;
        for _ in 0..word(source)? {
            self.timers.insert((word(source)?, word(source)?));
        }
        let mut left = word(source)?;
        let mut block = [0; 16 * VALUES_AT_ONCE];
        while left > 0 {
            let len = usize::try_from(left).unwrap_or(usize::MAX).min(VALUES_AT_ONCE);
            source.read_exact(&mut block[..16 * len])?;
            let (values, _) = block[..16 * len].as_chunks::<16>();
            for values in values.chunk_by(|one, next| one[..8] == next[..8]) {
                let list = self.lists.entry(client(&mut &values[0][..8])?).or_default();
                for mut value in values.iter().map(|value| &value[8..]) {
                    list.push(word(&mut value)?);
                }
            }
            left -= len as u64;
        }
        self.registry.restore(source)
    }
}

fn word(source: &mut dyn io::Read) -> io::Result<u64> {
    let mut word = [0; 8];
    source.read_exact(&mut word)?;
    Ok(u64::from_le_bytes(word))
}

fn client(source: &mut dyn io::Read) -> io::Result<u32> {
    u32::try_from(word(source)?).map_err(|_| io::ErrorKind::InvalidData.into())
}

impl Append {
    /// Describes this command for the trace. For example, `append c1:4` means that client 1 appends the value 4 to a list.
    ///
    /// The text also shows `self.command` if it is a `Create`, a `Propose`, or a command for the test machine `jobs`.
    pub fn describe(&self) -> String {
        let value = match self.client {
            SHARED => format!("append c{}:{} to the shared list", self.value >> 32, self.value & 0xffff_ffff),
            client => format!("append c{client}:{}", self.value),
        };
        let Some(command) = &self.command else { return value };
        if let Command::Create { id, .. } = command {
            format!("{value}, create {id}")
        } else if let Command::Propose(proposal) = command {
            let (Trigger::Event(trigger) | Trigger::State(trigger) | Trigger::Force(trigger)) =
                &proposal.trigger;
            format!("{value}, {trigger} {}", proposal.id)
        } else if is_job(command) {
            format!("{value}, {command:?}")
        } else {
            value
        }
    }
}

impl Appended {
    /// Formats this reply for the trace. The text shows the log entry and the position of the appended value in its list. It also shows the result
    /// from the declared machine, if that result is a creation, a transition or a rejection.
    pub fn describe(&self) -> String {
        let place = format!("entry {}, place {}", self.entry, self.position);
        if let Some(Reply::Created(created)) = &self.reply {
            format!("{place}, created in {}", created.state)
        } else if let Some(Reply::Committed(moved)) = &self.reply {
            format!("{place}, moved to {}", moved.to)
        } else if let Some(Reply::Rejected(rejected)) = &self.reply {
            format!("{place}, rejected: {:?}", rejected.reason.code())
        } else {
            place
        }
    }
}

impl Codec for Append {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&u64::from(self.client).to_le_bytes());
        out.extend_from_slice(&self.value.to_le_bytes());
        if let Some(command) = &self.command {
            command.encode(out);
        }
    }

    fn decode(bytes: &Bytes) -> Result<Append, DecodeError> {
        let ([client, value], rest) = words(bytes)?;
        let client = u32::try_from(client).map_err(|_| DecodeError::new("a client is below 2^32"))?;
        let command = if rest.is_empty() { None } else { Some(Command::decode(&rest)?) };
        Ok(Append { client, value, command })
    }
}

impl Codec for Appended {
    fn encode(&self, out: &mut Vec<u8>) {
        for word in [self.entry.term.0, self.entry.index.0, self.position] {
            out.extend_from_slice(&word.to_le_bytes());
        }
        if let Some(reply) = &self.reply {
            reply.encode(out);
        }
    }

    fn decode(bytes: &Bytes) -> Result<Appended, DecodeError> {
        let ([term, index, position], rest) = words(bytes)?;
        let reply = if rest.is_empty() { None } else { Some(Reply::decode(&rest)?) };
        Ok(Appended { entry: EntryId::new(term, index), position, reply })
    }
}

/// Reads `N` values of type `u64` from the front of `bytes`. Returns them and the remaining bytes.
fn words<const N: usize>(bytes: &Bytes) -> Result<([u64; N], Bytes), DecodeError> {
    if bytes.len() < 8 * N {
        return Err(DecodeError::new(format!("{} bytes where at least {} belong", bytes.len(), 8 * N)));
    }
    let mut words = [0; N];
    for (word, chunk) in words.iter_mut().zip(bytes.chunks_exact(8)) {
        *word = u64::from_le_bytes(chunk.try_into().expect("a chunk of eight bytes has eight bytes"));
    }
    Ok((words, bytes.slice(8 * N..)))
}

/// The simulator's state machine sets a timer for some client commands: on average, for one command in this many.
const TIMER_EVERY: u64 = 8;
/// How many list values are written to or read from a snapshot at a time.
const VALUES_AT_ONCE: usize = 64;

/// The id of the shared list, to which all clients append values. Each client also has its own list, whose id is the client's number. Client numbers
/// start at 1.
pub const SHARED: u32 = 0;
