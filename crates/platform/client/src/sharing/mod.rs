//! Concurrent calls share requests.
//!
//! A write or a read is a `call` in a `queue`, from which a task moves it into a `request` of the
//! right `format`. `waits` stay open for long, so they are scheduled in another way. `capacity`
//! bounds both. `sessions` number the writes of a busy client.

mod call;
mod capacity;
pub(crate) mod format;
mod queue;
mod request;
pub(crate) mod sessions;
pub(crate) mod waits;

use std::sync::Mutex;

use self::capacity::Capacity;
use self::format::Format;
use self::queue::Queue;
use self::sessions::Sessions;
use self::waits::Lanes;

/// The queues of a client and its clones.
#[derive(Debug)]
pub(crate) struct Sharing {
    writes: Queue,
    reads: Queue,
    waits: Lanes,
    sessions: Mutex<Sessions>,
}

impl Sharing {
    pub(crate) fn new(max_queued_calls: usize) -> Sharing {
        let capacity = || Capacity::new(max_queued_calls);
        Sharing {
            writes: Queue::new(Format::Writes, capacity()),
            reads: Queue::new(Format::Reads, capacity()),
            waits: Lanes::new(capacity()),
            sessions: Mutex::default(),
        }
    }

    fn queue(&self, format: Format) -> &Queue {
        match format {
            Format::Writes => &self.writes,
            Format::Reads => &self.reads,
        }
    }
}

/// The maximum number of bytes that a request adds to an item: an age or a position, and
/// punctuation.
pub(crate) const ITEM_OVERHEAD_BYTES: usize = 80;

/// How many of the first items, which have these sizes, fit into one request. An oversized item
/// fits by itself.
pub(crate) fn fitting(
    sizes: impl Iterator<Item = usize>,
    max_len: usize,
    max_bytes: usize,
) -> usize {
    let mut bytes = 0;
    let fitting = sizes.take(max_len).enumerate().take_while(|(index, size)| {
        bytes += size;
        *index == 0 || bytes <= max_bytes
    });
    fitting.count()
}
