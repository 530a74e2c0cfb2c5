//! The state machine of a simulated node: the built-in ledger, optionally combined with a user's
//! state machine.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::types::{EntryId, Index, NodeId};
use quorate_replica::apply::decode_record;
use quorate_replica::state_machine::{
    Checkpoint, Codec, Context, Database, DecodeError, Digest, Files, KeyValue, OnDisk, Snapshot,
    StateMachine, Storage,
};

use crate::disk::{DatabaseDir, SimDisk};
use crate::rng::Rng;
use crate::workload::combined_storage::{CombinedStorage, GUEST, LEDGER, Part};
use crate::workload::extension::Extension;
use crate::workload::ledger::{Append, Appended, Ledger, LedgerStorage};
use crate::workload::user_machine::{UserFactory, UserMachine, write_snapshot};

/// The built-in test state machine (`Ledger`), combined with the user's state machine if there is
/// one.
pub(crate) struct CombinedMachine {
    ledger: Ledger,
    user: Option<UserMachine>,
    /// Set if the state is on disk.
    storage: Option<LedgerStorage>,
    /// The unsaved bytes of the extension or the user's state machine cannot be asked for through a
    /// shared reference, so `on_disk` notes them here.
    guest_unsaved_bytes: u64,
    /// The handle of the guest's storage, which is kept here for the same reason.
    guest_storage: Option<Arc<dyn Storage>>,
    /// Set if the user's state machine has a database. It is dropped after `user`.
    database: Option<DatabaseFiles>,
    /// Whether this is the new release of a full-stop upgrade.
    pub(crate) has_one_level: bool,
}

struct DatabaseFiles {
    disk: SimDisk,
    /// `None` before the first call of `open`.
    opened: Option<DatabaseDir>,
}

/// A pair of commands or a pair of replies: one of the built-in state machine (`builtin`), and
/// optionally one of the user's state machine (`user`). The encoding is:
///
/// ```text
/// ┌────────────┬───────────────────────┬───────┬─────────┐
/// │ MARK (u64) │ length of user (u64)  │ user  │ builtin │
/// └────────────┴───────────────────────┴───────┴─────────┘
/// ```
///
/// If `user` is `None`, only `builtin` is encoded.
#[derive(Debug)]
pub(crate) struct Combined<T: Codec> {
    /// The command or reply of the built-in state machine.
    pub(crate) builtin: T,
    /// The encoded command or reply of the user's state machine, if there is one.
    pub(crate) user: Option<Bytes>,
}

impl CombinedMachine {
    /// The state machine of a node that has applied nothing yet.
    pub(crate) fn new(
        node: NodeId,
        factory: Option<&UserFactory>,
        extension: Option<&dyn Extension>,
    ) -> CombinedMachine {
        let user = factory.map(|factory| UserMachine::new(factory.clone(), node.to_string()));
        let ledger = Ledger::new(extension.map(Extension::new_machine));
        CombinedMachine {
            ledger,
            user,
            has_one_level: false,
            storage: None,
            guest_unsaved_bytes: 0,
            guest_storage: None,
            database: None,
        }
    }

    /// A state machine in the state directory of `disk`, or `None` if the extension cannot run there.
    pub(crate) fn new_on_disk(
        node: NodeId,
        factory: Option<&UserFactory>,
        extension: Option<&dyn Extension>,
        disk: &SimDisk,
        cache_bytes: u64,
        real_store: Option<Rng>,
    ) -> Option<CombinedMachine> {
        assert!(factory.is_none() || extension.is_none(), "one guest uses the store");
        let mut stores = disk.stores().unwrap_or_default();
        let [ledger, guest] = stores.for_process(real_store.filter(|_| factory.is_none()));
        let extension = match extension {
            Some(extension) => Some(extension.new_machine_on_disk(guest, cache_bytes)?),
            None => None,
        };
        let user = factory.map(|factory| {
            UserMachine::on_store(factory.clone(), node.to_string(), &stores.guest, cache_bytes)
        });
        let storage = Some(LedgerStorage::new(ledger));
        disk.set_stores(stores);
        let ledger = Ledger::new(extension);
        let mut machine = CombinedMachine {
            has_one_level: false,
            ledger,
            user,
            storage,
            guest_unsaved_bytes: 0,
            guest_storage: None,
            database: None,
        };
        if factory.is_some_and(|factory| factory.has_database) {
            machine.database = Some(DatabaseFiles { disk: disk.clone(), opened: None });
        } else {
            machine.guest_storage = machine.guest().map(|guest| guest.storage());
        }
        Some(machine)
    }

    /// Draws the sizes of the caches.
    pub(crate) fn tune(&mut self, rng: &mut Rng) {
        self.ledger.tune_extension(rng);
        if let Some(storage) = &mut self.storage {
            storage.tune(rng);
        }
    }

    fn guest(&mut self) -> Option<&mut dyn OnDisk> {
        match &mut self.user {
            Some(user) => Some(user.storage()),
            None => self.ledger.extension_on_disk(),
        }
    }

    fn saved_ledger(&mut self) -> (&mut LedgerStorage, &mut Ledger) {
        (self.storage.as_mut().expect("the state is on disk"), &mut self.ledger)
    }

    fn user_mut(&mut self) -> &mut UserMachine {
        self.user.as_mut().expect("only a user's state machine has a database")
    }

    pub(crate) fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    pub(crate) fn user(&self) -> Option<&UserMachine> {
        self.user.as_ref()
    }
}

impl StateMachine for CombinedMachine {
    type Command = Combined<Append>;
    type Reply = Combined<Appended>;

    fn apply(&mut self, context: &Context, command: Combined<Append>) -> Combined<Appended> {
        let user = match (&mut self.user, &command.user) {
            (Some(user), Some(command)) => user.apply(context, Some(command)),
            (None, _) | (_, None) => None,
        };
        Combined { builtin: self.ledger.apply(context, command.builtin), user }
    }

    fn is_entry_full(&self) -> bool {
        self.ledger.is_entry_full()
    }

    fn has_one_level(&self) -> bool {
        self.has_one_level
    }

    fn digest(&self) -> Option<Digest> {
        self.user.is_none().then_some(Digest::Replies)
    }

    fn compaction_index(&self) -> Index {
        self.ledger.compaction_index()
    }

    fn redact(&self, reply: &mut Combined<Appended>) -> bool {
        self.ledger.redact(&mut reply.builtin)
    }

    fn wake_at_ms(&self) -> Option<u64> {
        let user = self.user.as_ref().and_then(|user| user.wake_at_ms);
        self.ledger.wake_at_ms().into_iter().chain(user).min()
    }

    fn wake(&mut self, context: &Context) {
        let is_due = |at_ms: Option<u64>| at_ms.is_some_and(|at_ms| at_ms <= context.timestamp_ms);
        if let Some(user) = self.user.as_mut().filter(|user| is_due(user.wake_at_ms)) {
            user.apply(context, None);
            if !is_due(self.ledger.wake_at_ms()) {
                return;
            }
        }
        // If `wake` was called although no timer is due, an assertion in `Ledger::wake` fails.
        self.ledger.wake(context);
    }

    fn snapshot(&self, level: u16) -> Snapshot {
        let user = self.user.as_ref().and_then(|user| user.capture(level));
        let ledger = self.ledger.snapshot(level);
        Box::new(move |out| {
            let user = user.map(write_snapshot).transpose();
            let user = user.map_err(|failed| io::Error::other(failed.what))?;
            // Write the length of the user's snapshot plus one, so that 0 means no snapshot and 1
            // means an empty snapshot.
            let len = user.as_ref().map_or(0, |user| user.len() as u64 + 1);
            out.write_all(&len.to_le_bytes())?;
            out.write_all(&user.unwrap_or_default())?;
            ledger(out)
        })
    }

    fn restore(&mut self, source: &mut dyn Read) -> io::Result<()> {
        if let Some(storage) = &mut self.storage {
            storage.clear(&mut self.ledger)?;
        }
        let mut word = [0; 8];
        source.read_exact(&mut word)?;
        let len = u64::from_le_bytes(word);
        let mut bytes = Vec::new();
        Read::take(&mut *source, len.saturating_sub(1)).read_to_end(&mut bytes)?;
        if let Some(user) = &mut self.user {
            user.restore((len > 0).then(|| bytes.into()))?;
        }
        self.ledger.restore(source)?;
        self.storage.as_mut().map_or(Ok(()), |storage| storage.on_restored(&self.ledger))
    }

    fn database(&mut self) -> Option<&mut dyn Database> {
        self.database.as_ref()?;
        Some(self)
    }

    fn on_disk(&mut self) -> Option<&mut dyn OnDisk> {
        self.storage.as_ref().filter(|_| self.database.is_none())?;
        self.guest_unsaved_bytes = self.guest().map_or(0, |guest| guest.unsaved_bytes());
        Some(self)
    }
}

/// The ledger stays in its store, which goes first in each call. The faults of that store thus act
/// as faults of the database.
impl Database for CombinedMachine {
    /// The first call opens what the disk has, and each later one a new database.
    fn open(&mut self, directory: &Path) -> io::Result<Option<Vec<u8>>> {
        let (storage, files) =
            self.storage.as_mut().zip(self.database.as_mut()).expect("there is a database");
        let is_first = files.opened.is_none();
        let dir = files.disk.database().filter(|_| is_first).unwrap_or_else(DatabaseDir::new);
        if !is_first {
            storage.clear(&mut self.ledger)?;
        }
        files.disk.set_database(dir.clone());
        // The old files stay until the new database is open, as on a real node.
        let _old = files.opened.replace(dir.clone());
        let id = storage.open(directory, &mut self.ledger)?;
        let record = self.user_mut().open_database(dir.path());
        let found = record.as_deref().map_or(Ok(EntryId::ZERO), decode_record)?;
        if found != id {
            let what = format!(
                "`Database::open` must return the record of the last commit in its directory, \
                 which was at index {}, and not at {}",
                id.index, found.index
            );
            return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
        }
        Ok(record)
    }

    fn commit(&mut self, record: &[u8]) -> io::Result<()> {
        let (storage, ledger) = self.saved_ledger();
        storage.checkpoint(decode_record(record)?, ledger)()?;
        self.user_mut().commit(record);
        Ok(())
    }

    fn check_integrity(&mut self) -> io::Result<()> {
        if self.saved_ledger().0.table.storage().is_damaged() {
            return Err(io::ErrorKind::InvalidData.into());
        }
        self.user_mut().check_integrity();
        Ok(())
    }
}

impl Drop for CombinedMachine {
    fn drop(&mut self) {
        if let Some(DatabaseFiles { disk, opened: Some(dir) }) = &self.database
            && !std::thread::panicking()
        {
            disk.detach_database(dir);
        }
    }
}

impl OnDisk for CombinedMachine {
    /// If the guest has lost its last checkpoint, the node finds its storage empty.
    fn open(&mut self, directory: &Path) -> io::Result<EntryId> {
        let (storage, ledger) = self.saved_ledger();
        let id = storage.open(directory, ledger)?;
        let guest_id = self.guest().map_or(Ok(id), |guest| guest.open(directory))?;
        self.user.as_mut().map_or(Ok(()), UserMachine::reload)?;
        Ok(if guest_id == id { id } else { EntryId::ZERO })
    }

    fn clear(&mut self) -> io::Result<()> {
        let (storage, ledger) = self.saved_ledger();
        storage.clear(ledger)?;
        self.guest().map_or(Ok(()), OnDisk::clear)?;
        self.user.as_mut().map_or(Ok(()), UserMachine::reload)
    }

    fn install(&mut self, files: &dyn Files) -> io::Result<EntryId> {
        let (own, files) = (&Part::of(files, LEDGER)?, &Part::of(files, GUEST)?);
        let (storage, ledger) = self.saved_ledger();
        let id = storage.install(own, ledger)?;
        let guest_id = match &mut self.user {
            Some(user) => user.storage().install(files).and_then(|id| user.reload().map(|()| id)),
            None => self.ledger.extension_mut().map_or(Ok(id), |machine| machine.install(files)),
        };
        Ok(if guest_id? == id { id } else { EntryId::ZERO })
    }

    fn put_record(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.saved_ledger().0.table.put_record(key, value);
    }

    fn records(&self) -> io::Result<Vec<KeyValue>> {
        self.storage.as_ref().expect("the state is on disk").table.records()
    }

    fn checkpoint(&mut self, last: EntryId) -> Checkpoint {
        let guest = self.guest().map(|guest| guest.checkpoint(last));
        let (storage, ledger) = self.saved_ledger();
        let ledger = storage.checkpoint(last, ledger);
        Box::new(|| guest.map_or(Ok(()), |save| save()).and_then(|()| ledger()))
    }

    fn unsaved_bytes(&self) -> u64 {
        let ledger = self.storage.as_ref().map_or(0, |storage| storage.unsaved_bytes(&self.ledger));
        ledger + self.guest_unsaved_bytes
    }

    fn storage(&self) -> Arc<dyn Storage> {
        let ledger = self.storage.iter().map(|storage| storage.table.storage());
        Arc::new(CombinedStorage(ledger.chain(self.guest_storage.clone()).collect()))
    }
}

impl<T: Codec> Codec for Combined<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        if let Some(user) = &self.user {
            out.extend_from_slice(&MARK.to_le_bytes());
            out.extend_from_slice(&(user.len() as u64).to_le_bytes());
            out.extend_from_slice(user);
        }
        self.builtin.encode(out);
    }

    fn decode(bytes: &Bytes) -> Result<Combined<T>, DecodeError> {
        if !bytes.starts_with(&MARK.to_le_bytes()) {
            return Ok(Combined { builtin: T::decode(bytes)?, user: None });
        }
        let short =
            || DecodeError::new(format!("{} bytes end within the user's part", bytes.len()));
        let len = bytes.get(8..16).and_then(|word| word.try_into().ok()).map(u64::from_le_bytes);
        let len = len.and_then(|len| usize::try_from(len).ok()).ok_or_else(short)?;
        let end = len.checked_add(16).filter(|end| *end <= bytes.len()).ok_or_else(short)?;
        Ok(Combined { builtin: T::decode(&bytes.slice(end..))?, user: Some(bytes.slice(16..end)) })
    }
}

/// The first 8 bytes of an encoded command or reply that also carries bytes for the user's state
/// machine. All other commands and replies start with a client id or a term, which never equals
/// `MARK`.
const MARK: u64 = u64::MAX;
