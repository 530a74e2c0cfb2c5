//! The state machine of the simulated workload. Each client appends unique values to a list, so a
//! lost, repeated or invented write is visible in the list. Every apply updates a running hash, by
//! which the nodes are compared at equal indexes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use bytes::Bytes;
use quorate_raft::types::{EntryId, Index};
use quorate_replica::state_machine::{
    Checkpoint, Codec, Context, DecodeError, Files, MIN_FEATURE_LEVEL, OnDisk, Snapshot,
    StateMachine,
};
use quorate_store::{Slice, Store, Table};

use crate::disk::SimStore;
use crate::rng::{HASH_START, Rng, hash_bytes, hash_word};
use crate::runner::tuning::draw_table;
use crate::workload::extension::{ExtensionMachine, Formats};
use crate::workload::token;

/// The built-in test state machine: a list of values for each client, timers, and the state of the
/// extension.
#[derive(Debug)]
pub struct Ledger {
    lists: BTreeMap<u32, Vec<u64>>,
    extension: Option<Box<dyn ExtensionMachine>>,
    /// The pending timers, as pairs: the due time in milliseconds, and the `value` of the `Append`
    /// command that set the timer.
    timers: BTreeSet<(u64, u64)>,
    last: EntryId,
    last_offset: u32,
    /// Whether the last command has used up the budget of its entry.
    is_entry_full: bool,
    fingerprint: u64,
    /// The log index and the hash of the state after each applied command, for the comparison
    /// between nodes.
    fingerprints: Vec<(Index, u64)>,
}

/// Saves a [`Ledger`] without its extension. The ledger itself stays in memory, where the checks can
/// look at it, and is read back at a start.
#[derive(Debug)]
pub(crate) struct LedgerStorage {
    store: SimStore,
    /// Holds `HEAD_KEY`, the [`token`], the node's records, and the lists in blocks. The blocks do
    /// not depend on when checkpoints were taken, so all nodes have the same entries.
    pub(super) table: Table,
    /// How many values of each list are in the table.
    lens: BTreeMap<u32, usize>,
    /// The length of `Ledger::fingerprints` at the last checkpoint.
    changes: usize,
}

impl LedgerStorage {
    pub(crate) fn new(store: SimStore) -> LedgerStorage {
        let table = Table::new(store.clone(), 0);
        LedgerStorage { store, table, lens: BTreeMap::new(), changes: 0 }
    }

    pub(crate) fn tune(&mut self, rng: &mut Rng) {
        self.table.set_tuning(draw_table(rng));
    }

    /// Ends a restore of `ledger`. The next checkpoint saves its lists.
    pub(crate) fn on_restored(&mut self, ledger: &Ledger) -> io::Result<()> {
        token::restore(&mut self.table, ledger.fingerprint)
    }

    pub(crate) fn open(&mut self, directory: &Path, ledger: &mut Ledger) -> io::Result<EntryId> {
        let id = self.table.open(directory)?;
        self.load(ledger).map(|()| id)
    }

    pub(crate) fn install(
        &mut self,
        files: &dyn Files,
        ledger: &mut Ledger,
    ) -> io::Result<EntryId> {
        let id = self.table.install(files)?;
        *ledger = Ledger::new(ledger.extension.take());
        self.load(ledger)?;
        token::check(&self.table, ledger.fingerprint);
        Ok(id)
    }

    /// Reads the table into an empty `ledger`.
    fn load(&mut self, ledger: &mut Ledger) -> io::Result<()> {
        if let Some(head) = self.table.get(HEAD_KEY)? {
            ledger.read_head(&mut &head[..])?;
        }
        for entry in self.table.range(b"v", b"w") {
            let (key, values) = entry?;
            let list = ledger.lists.entry(client(&mut &key[1..])?).or_default();
            list.extend(values.as_chunks().0.iter().copied().map(u64::from_le_bytes));
        }
        self.lens = ledger.lists.iter().map(|(client, list)| (*client, list.len())).collect();
        self.changes = 0;
        Ok(())
    }

    pub(crate) fn clear(&mut self, ledger: &mut Ledger) -> io::Result<()> {
        *ledger = Ledger::new(ledger.extension.take());
        self.lens = BTreeMap::new();
        self.changes = 0;
        self.table.clear()?;
        // Unlike the model, a real store needs space for this.
        self.store.commit(&mut std::iter::empty())
    }

    pub(crate) fn checkpoint(&mut self, last: EntryId, ledger: &Ledger) -> Checkpoint {
        self.table.put(HEAD_KEY.into(), ledger.head().into());
        for (client, list) in &ledger.lists {
            let from = self.lens.insert(*client, list.len()).unwrap_or(0);
            if from == list.len() {
                continue;
            }
            for (number, block) in
                (0_u64..).zip(list.chunks(BLOCK_VALUES)).skip(from / BLOCK_VALUES)
            {
                let key = [&b"v"[..], &u64::from(*client).to_le_bytes(), &number.to_be_bytes()];
                let values: Vec<u8> = block.iter().flat_map(|v| v.to_le_bytes()).collect();
                self.table.put(Slice::from(key.concat()), values.into());
            }
        }
        token::advance(&mut self.table, ledger.fingerprint);
        self.changes = ledger.fingerprints.len();
        self.table.checkpoint(last)
    }

    pub(crate) fn unsaved_bytes(&self, ledger: &Ledger) -> u64 {
        self.table.unsaved_bytes()
            + (ledger.fingerprints.len() - self.changes) as u64 * CHANGE_BYTES
    }
}

/// A command that appends a value to a client's list. It may also carry a command for the
/// extension.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Append {
    /// The client that owns the list, or `SHARED`.
    pub client: u32,
    /// A value that this client appends once only.
    pub value: u64,
    /// An encoded command for the extension. It is applied in the same step that adds `value` to
    /// the client's list.
    pub command: Option<Bytes>,
}

/// The reply to an `Append`: the log entry, and the position of the value in the list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Appended {
    /// The entry that was applied.
    pub entry: EntryId,
    /// The position of the value in the list, from 0.
    pub position: u64,
    /// The encoded reply of the extension, if `Append::command` was set.
    pub reply: Option<Bytes>,
}

impl Ledger {
    pub(crate) fn new(extension: Option<Box<dyn ExtensionMachine>>) -> Ledger {
        Ledger {
            lists: BTreeMap::new(),
            extension,
            timers: BTreeSet::new(),
            last: EntryId::ZERO,
            last_offset: 0,
            is_entry_full: false,
            fingerprint: HASH_START,
            fingerprints: Vec::new(),
        }
    }

    /// The values of a client in the order in which they were appended.
    pub fn list(&self, client: u32) -> &[u64] {
        self.lists.get(&client).map_or(&[], Vec::as_slice)
    }

    /// The state of the extension, if the run has one.
    pub fn extension(&self) -> Option<&dyn ExtensionMachine> {
        self.extension.as_deref()
    }

    pub(crate) fn tune_extension(&mut self, rng: &mut Rng) {
        if let Some(extension) = &mut self.extension {
            extension.tune(rng);
        }
    }

    pub(crate) fn extension_mut(&mut self) -> Option<&mut dyn ExtensionMachine> {
        self.extension.as_deref_mut()
    }

    pub(crate) fn extension_on_disk(&mut self) -> Option<&mut dyn OnDisk> {
        self.extension.as_mut()?.on_disk()
    }

    /// Encodes everything but the lists and the extension.
    fn head(&self) -> Vec<u8> {
        let fixed =
            [self.last.term.0, self.last.index.0, self.fingerprint, self.timers.len() as u64];
        let timers = self.timers.iter().flat_map(|(due_ms, value)| [*due_ms, *value]);
        fixed.into_iter().chain(timers).flat_map(u64::to_le_bytes).collect()
    }

    fn read_head(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        self.last = EntryId::new(word(source)?, word(source)?);
        self.fingerprint = word(source)?;
        for _ in 0..word(source)? {
            self.timers.insert((word(source)?, word(source)?));
        }
        Ok(())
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

    /// Sets a timer for some of the appended values. The hash of `value` decides whether a timer is
    /// set, and with which delay.
    fn set_timer(&mut self, now_ms: u64, value: u64) {
        let drawn = hash_word(HASH_START, value);
        if drawn.is_multiple_of(TIMER_EVERY) {
            let delays = [0, 1, 20, 300, 2_000];
            let delay_ms = delays[usize::from(drawn.to_le_bytes()[7]) % delays.len()];
            self.timers.insert((now_ms + delay_ms, value));
        }
    }

    /// Lists the entry if the new release of a full-stop upgrade applies it. Returns the level that
    /// decides the reply, which is the same in both releases, so that all other checks still hold.
    fn note_level(&mut self, context: &Context) -> u16 {
        if context.level != FULL_STOP_LEVEL {
            return context.level;
        }
        self.lists.entry(NEW_RULES).or_default().push(context.entry.index.0);
        MIN_FEATURE_LEVEL
    }

    /// How many commands have been applied.
    pub fn fingerprints_len(&self) -> usize {
        self.fingerprints.len()
    }

    /// The log index and the state hash after each applied command, without the first `from`
    /// commands.
    pub fn fingerprints_from(&self, from: usize) -> &[(Index, u64)] {
        self.fingerprints.get(from..).unwrap_or(&[])
    }
}

impl StateMachine for Ledger {
    type Command = Append;
    type Reply = Appended;

    /// Only appends to the shared list need the second level, because a client may abandon those.
    fn required_level(append: &Append) -> u16 {
        let is_new = append.client == SHARED && append.value % 4 == 1 && append.command.is_none();
        if is_new { 2 } else { 1 }
    }

    fn apply(&mut self, context: &Context, command: Append) -> Appended {
        assert!(context.level >= Ledger::required_level(&command), "no command is applied early");
        assert!(
            context.entry.index > self.last.index
                || context.entry == self.last && context.offset > self.last_offset,
            "commands are applied in the order of the log"
        );
        assert!(
            context.entry != self.last || !self.is_entry_full,
            "no command is applied in a full entry"
        );
        self.last = context.entry;
        self.last_offset = context.offset;
        let words = [
            context.entry.term.0,
            context.entry.index.0,
            context.timestamp_ms,
            u64::from(command.client),
            command.value,
            // Hash the feature level too: a node that applied a command at a different level than
            // its peers then gets a different state.
            u64::from(self.note_level(context)),
            context.epoch,
        ];
        self.fingerprint = words.into_iter().fold(self.fingerprint, hash_word);
        let list = self.lists.entry(command.client).or_default();
        let position = list.len() as u64;
        list.push(command.value);
        let reply = self
            .extension
            .as_mut()
            .zip(command.command)
            .map(|(machine, command)| machine.apply(context, &command));
        // The hash covers the entry, so a command that is proposed again fares differently.
        self.is_entry_full = self.fingerprint.is_multiple_of(FULL_ENTRY_EVERY);
        if let Some(reply) = &reply {
            self.fingerprint = hash_bytes(self.fingerprint, reply);
            self.is_entry_full |= self.extension().is_some_and(ExtensionMachine::is_entry_full);
        }
        self.set_timer(context.timestamp_ms, command.value);
        // Nodes are compared after the last command of a group.
        self.fingerprints.pop_if(|(index, _)| *index == context.entry.index);
        self.fingerprints.push((context.entry.index, self.fingerprint));
        Appended { entry: context.entry, position, reply }
    }

    fn is_entry_full(&self) -> bool {
        self.is_entry_full
    }

    fn compaction_index(&self) -> Index {
        self.extension().map_or(Index(0), ExtensionMachine::compaction_index)
    }

    fn redact(&self, appended: &mut Appended) -> bool {
        let both = self.extension().zip(appended.reply.as_ref());
        let redacted = both.and_then(|(machine, reply)| machine.redact(reply));
        redacted.map(|redacted| appended.reply = Some(redacted)).is_some()
    }

    fn wake_at_ms(&self) -> Option<u64> {
        [self.next_timer_ms(), self.extension().and_then(ExtensionMachine::wake_at_ms)]
            .into_iter()
            .flatten()
            .min()
    }

    /// Fires one timer in each call. Several due timers need several calls.
    fn wake(&mut self, context: &Context) {
        assert!(context.entry.index > self.last.index, "timers fire in the order of the log");
        self.last = context.entry;
        self.note_level(context);
        let is_overdue =
            self.next_timer_ms().is_some_and(|due_ms| due_ms + OVERDUE_MS <= context.timestamp_ms);
        if let Some(machine) = &mut self.extension
            && !is_overdue
            && machine.wake_at_ms().is_some_and(|at_ms| at_ms <= context.timestamp_ms)
        {
            let words = std::iter::once(context.entry.index.0).chain(machine.wake(context));
            self.fingerprint = words.fold(self.fingerprint, hash_word);
            self.fingerprints.push((context.entry.index, self.fingerprint));
            return;
        }
        let (due_ms, value) =
            self.timers.pop_first().expect("wake is called only when a timer is set");
        assert!(due_ms <= context.timestamp_ms, "no timer fires early");
        let words = [context.entry.index.0, context.timestamp_ms, due_ms, value];
        self.fingerprint = words.into_iter().fold(self.fingerprint, hash_word);
        self.fingerprints.push((context.entry.index, self.fingerprint));
    }

    fn snapshot(&self, level: u16) -> Snapshot {
        let lists = self.lists.clone();
        let extension = self.extension().map(|machine| machine.snapshot(level));
        let head = self.head();
        Box::new(move |out| {
            out.write_all(&head)?;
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
            extension.map_or(Ok(()), |write| write(out))
        })
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        *self = Ledger::new(self.extension.take());
        self.read_head(source)?;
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
        self.extension.as_mut().map_or(Ok(()), |machine| machine.restore(source))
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
    /// Describes this command for the trace. For example, `append c1:4` means that client 1 appends
    /// the value 4 to a list.
    pub(crate) fn describe(&self, formats: Formats) -> String {
        let value = match self.client {
            SHARED => format!(
                "append c{}:{} to the shared list",
                self.value >> 32,
                self.value & 0xffff_ffff
            ),
            client => format!("append c{client}:{}", self.value),
        };
        let Some(command) = &self.command else { return value };
        format!("{value}, {}", (formats.command)(command))
    }
}

impl Appended {
    /// Describes this reply for the trace.
    pub(crate) fn describe(&self, formats: Formats) -> String {
        let position = format!("entry {}, position {}", self.entry, self.position);
        let Some(reply) = &self.reply else { return position };
        format!("{position}, {}", (formats.reply)(reply))
    }
}

impl Codec for Append {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&u64::from(self.client).to_le_bytes());
        out.extend_from_slice(&self.value.to_le_bytes());
        if let Some(command) = &self.command {
            out.extend_from_slice(command);
        }
    }

    fn decode(bytes: &Bytes) -> Result<Append, DecodeError> {
        let ([client, value], rest) = words(bytes)?;
        let client =
            u32::try_from(client).map_err(|_| DecodeError::new("a client is below 2^32"))?;
        let command = (!rest.is_empty()).then_some(rest);
        Ok(Append { client, value, command })
    }
}

impl Codec for Appended {
    fn encode(&self, out: &mut Vec<u8>) {
        for word in [self.entry.term.0, self.entry.index.0, self.position] {
            out.extend_from_slice(&word.to_le_bytes());
        }
        if let Some(reply) = &self.reply {
            out.extend_from_slice(reply);
        }
    }

    fn decode(bytes: &Bytes) -> Result<Appended, DecodeError> {
        let ([term, index, position], rest) = words(bytes)?;
        let reply = (!rest.is_empty()).then_some(rest);
        Ok(Appended { entry: EntryId::new(term, index), position, reply })
    }
}

/// Reads `N` values of type `u64` from the front of `bytes`. Returns them and the remaining bytes.
fn words<const N: usize>(bytes: &Bytes) -> Result<([u64; N], Bytes), DecodeError> {
    if bytes.len() < 8 * N {
        return Err(DecodeError::new(format!(
            "found {} bytes, expected at least {}",
            bytes.len(),
            8 * N
        )));
    }
    let mut words = [0; N];
    for (word, chunk) in words.iter_mut().zip(bytes.chunks_exact(8)) {
        *word =
            u64::from_le_bytes(chunk.try_into().expect("a chunk of eight bytes has eight bytes"));
    }
    Ok((words, bytes.slice(8 * N..)))
}

/// The simulator's state machine sets a timer for some client commands: on average, for one command
/// in this many.
const TIMER_EVERY: u64 = 8;

/// A timer that is this late fires before the extension's work. Repeating timers can keep an
/// extension busy for ever.
const OVERDUE_MS: u64 = 20_000;
/// On average, one command in this many uses up the budget of its entry.
const FULL_ENTRY_EVERY: u64 = 7;
pub(crate) const HEAD_KEY: &[u8] = b"head";
/// What each command and timer counts as unsaved.
const CHANGE_BYTES: u64 = 100;
/// How many values of a list one key of the table holds.
const BLOCK_VALUES: usize = 8;
/// How many list values are written to or read from a snapshot at a time.
const VALUES_AT_ONCE: usize = 64;

/// The id of the shared list, to which all clients append values. Each client also has its own
/// list, whose id is the client's number. Client numbers start at 1.
pub const SHARED: u32 = 0;

/// The only feature level of the new release in a full-stop upgrade.
pub(crate) const FULL_STOP_LEVEL: u16 = 3;
/// The id of the list with the indexes of the entries that were applied at that level.
pub(crate) const NEW_RULES: u32 = 1 << 31;
