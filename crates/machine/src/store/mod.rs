//! The replicated state.
//!
//! Everything that grows with use is in one ordered key-value [`Table`]; [`key`] shows its layout.
//! An [`instance`] is one record. Each change to it appends an [`event`] to the event [`log`],
//! which serves as both its [`history`] and the [`feed`], and updates each [`index`].
//! [`retention`] removes the events that neither needs any more.
//!
//! The rest is small, and stays in memory as the [`Head`]: each [`machine`] with its
//! [`statistics`], [`principals`], [`webhooks`], [`epochs`] and the [`quota`]. [`checkpoint`] stores
//! it in the table too.
//!
//! Instances are decoded on every access, whether their record comes from memory or from disk, so
//! what a node has cached cannot influence a result or a metered cost.
//!
//! A failed read unwinds with [`storage_failed`]. That stops the node in `apply`, and becomes
//! [`QueryError::Storage`](crate::QueryError::Storage) in a query. A record that contradicts the
//! rest of the state is a bug, and panics with [`broken_invariant`].

pub(crate) mod checkpoint;
pub(crate) mod counters;
pub(crate) mod epochs;
pub(crate) mod event;
pub(crate) mod feed;
pub(crate) mod histogram;
pub(crate) mod history;
pub(crate) mod index;
pub(crate) mod instance;
pub(crate) mod key;
pub(crate) mod log;
pub(crate) mod machine;
pub(crate) mod parked;
pub(crate) mod principals;
pub(crate) mod quota;
pub(crate) mod retention;
pub(crate) mod signatures;
pub(crate) mod statistics;
pub(crate) mod time_resets;
pub(crate) mod timers;
mod values;
pub(crate) mod webhooks;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::{fmt, io};

use quorate_api::storage::StorageSettings;
use quorate_definition::Definition;
use quorate_replica::state_machine::storage_failed;
use quorate_store::{Slice, Table};
use serde::{Deserialize, Serialize};

use self::counters::Counters;
use self::epochs::Epochs;
use self::feed::Feed;
use self::index::build::IndexWork;
use self::log::Log;
use self::machine::{Handle, Machine, Version};
use self::principals::Principals;
use self::retention::Sweep;
use self::time_resets::TimeResets;
use self::webhooks::Webhooks;
use crate::limits::Limits;
use crate::task::Tasks;
use crate::time_zone::TimeZones;

/// The state of a [`Registry`](crate::Registry) after one log entry, for queries.
///
/// A view does not change, and can be sent to another thread. Queries that return
/// [`QueryError::Storage`](crate::QueryError::Storage) may read the disk, so run them there rather
/// than on the thread that applies commands. Drop a view soon: it keeps the files and the memory of
/// its state from being freed.
///
/// ```
/// let view = quorate_machine::Registry::new().view();
/// let counts = std::thread::spawn(move || view.count("lifecycle")).join().unwrap()?;
/// assert_eq!(counts.total, 0);
/// # Ok::<(), quorate_machine::QueryError>(())
/// ```
#[derive(Clone, Debug)]
pub struct View {
    pub(crate) table: Table,
    pub(crate) head: Head,
    pub(crate) limits: Limits,
}

/// The part of the state that is always in memory. A clone is cheap.
#[derive(Clone, Debug, Default)]
pub(crate) struct Head {
    pub(crate) machines: Arc<BTreeMap<Arc<str>, Arc<Machine>>>,
    pub(crate) principals: Principals,
    pub(crate) webhooks: Webhooks,
    pub(crate) tasks: Tasks,
    pub(crate) epochs: Epochs,
    pub(crate) log: Log,
    pub(crate) feed: Feed,
    pub(crate) sweep: Sweep,
    pub(crate) index_work: Arc<IndexWork>,
    pub(crate) settings: StorageSettings,
    pub(crate) totals: Totals,
    /// The number of edges in the statistics of all machines.
    pub(crate) edges: usize,
    /// Local to this node.
    pub(crate) counters: Counters,
    /// The handle of the next definition. Handles are never reused.
    pub(crate) next_handle: Handle,
    /// No remembered signature expires before this time. `None` if there is none.
    pub(crate) signatures_expire_ms: Option<u64>,
    /// The latest expiry of any signature that was used and then forgotten, by the cluster id in
    /// the signed text.
    pub(crate) signatures_forgotten_ms: Arc<BTreeMap<String, u64>>,
    pub(crate) time_resets: TimeResets,
    pub(crate) time_zones: Arc<TimeZones>,
    /// The timestamp of the last entry.
    pub(crate) now_ms: u64,
}

/// Sums over all machines.
#[derive(Copy, Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Totals {
    pub(crate) instances: u64,
    pub(crate) definitions_bytes: u64,
    /// The logical size of everything else that counts towards the quota.
    pub(crate) data_bytes: u64,
}

impl Head {
    /// The state before the first command: only the built-in machine.
    pub(crate) fn new() -> Head {
        let mut head = Head::default();
        head.add_version(Arc::new(Definition::lifecycle()), None);
        head
    }

    /// Adds a version to its machine, and returns its handle.
    pub(crate) fn add_version(
        &mut self,
        definition: Arc<Definition>,
        author: Option<String>,
    ) -> Handle {
        let handle = self.next_handle;
        self.next_handle += 1;
        self.totals.definitions_bytes += definition.canonical_json().len() as u64;
        self.insert_version(Version { definition, author, handle });
        handle
    }

    fn insert_version(&mut self, version: Version) {
        let machines = Arc::make_mut(&mut self.machines);
        let machine = machines.entry(version.definition.shared_name());
        Arc::make_mut(machine.or_insert_with(|| Arc::new(Machine::new(version.handle))))
            .add_version(version);
    }

    pub(crate) fn machine_mut(&mut self, name: &str) -> &mut Machine {
        let machine = Arc::make_mut(&mut self.machines).get_mut(name);
        Arc::make_mut(machine.expect("a machine outlives its instances"))
    }
}

impl View {
    pub(crate) fn get(&self, key: &[u8]) -> Option<Slice> {
        self.table.get(key).unwrap_or_else(|error| storage_failed(error))
    }

    /// Iterates over the entries with `from <= key < to`.
    pub(crate) fn range(
        &self,
        from: &[u8],
        to: &[u8],
    ) -> impl Iterator<Item = (Slice, Slice)> + use<'_> {
        self.table.range(from, to).map(|entry| entry.unwrap_or_else(|error| storage_failed(error)))
    }
}

/// Appends a record to `out`, in the [postcard](https://postcard.jamesmunns.com/wire-format)
/// format. Records are stored without tags, so changing one needs a new `FORMAT_VERSION`.
pub(crate) fn encode(record: &impl Serialize, out: &mut Vec<u8>) {
    postcard::serialize_with_flavor(record, Append(out)).expect("a Vec grows as needed");
}

/// Writes the short varints, which most fields are, without a call to `memcpy` for each.
struct Append<'a>(&'a mut Vec<u8>);

impl postcard::ser_flavors::Flavor for Append<'_> {
    type Output = ();

    #[inline]
    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0.push(byte);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        if bytes.len() <= size_of::<u64>() {
            bytes.iter().for_each(|byte| self.0.push(*byte));
        } else {
            self.0.extend_from_slice(bytes);
        }
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}

pub(crate) fn to_slice(record: &impl Serialize) -> Slice {
    let mut bytes = Vec::with_capacity(128);
    encode(record, &mut bytes);
    Slice::new(&bytes)
}

pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> T {
    postcard::from_bytes(bytes).unwrap_or_else(|error| broken_invariant(&error.to_string()))
}

pub(crate) fn id_from(bytes: &[u8]) -> String {
    str::from_utf8(bytes).unwrap_or_else(|_| broken_invariant("invalid instance id")).to_owned()
}

/// Panics because the table holds something that this crate should not have written.
///
/// The store has verified the checksum of whatever it returns, so this is a bug and not damage. The
/// other nodes probably have the same data, and replacing the store would not help.
#[track_caller]
pub(crate) fn broken_invariant(what: &str) -> ! {
    panic!("the stored state breaks an invariant, which is a bug: {what}")
}

/// Like [`broken_invariant`], while the head is loaded. The kind is not `InvalidData`, because the
/// node would take that for damage.
fn inconsistent(what: impl fmt::Display) -> io::Error {
    io::Error::other(format!("the stored state breaks an invariant, which is a bug: {what}"))
}
