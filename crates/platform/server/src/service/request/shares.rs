//! The limited resources of a server, of which each client gets a fair share.

use std::sync::Arc;

use crate::config::LimitSettings;
use crate::net::quota::{FairSemaphore, Quota};

/// A list or a history occupies a core for up to tens of milliseconds.
const MAX_CONCURRENT_SCANS: usize = 4;
/// The scans that have a view of the state, including those that wait for their turn.
const MAX_SCAN_VIEWS: usize = 64;
/// Reading one instance is quick, but may wait for the disk.
const MAX_CONCURRENT_LOOKUPS: usize = 64;
/// Parsing a large definition occupies a core.
const MAX_CONCURRENT_PARSES: usize = 2;
/// So does a simulation, for seconds at worst.
const MAX_CONCURRENT_SIMULATIONS: usize = 2;

pub(crate) struct Shares {
    /// The memory for requests and unread responses, in bytes.
    pub(crate) memory: Arc<Quota>,
    /// The requests whose handler is running.
    pub(crate) requests: Arc<Quota>,
    /// The requests that wait or stream.
    pub(in crate::service) waiting_requests: Arc<Quota>,
    /// The node's capacity for pending proposals, in bytes.
    pub(in crate::service) pending_proposals: Arc<Quota>,
    pub(crate) scans: FairSemaphore,
    pub(in crate::service) scan_views: FairSemaphore,
    pub(in crate::service) lookups: FairSemaphore,
    pub(in crate::service) parses: FairSemaphore,
    pub(in crate::service) simulations: FairSemaphore,
    /// One at a time, so that an older view never overwrites the counters of a newer one.
    pub(in crate::service) scrapes: FairSemaphore,
}

impl Shares {
    pub(in crate::service) fn new(limits: &LimitSettings) -> Shares {
        Shares {
            memory: Quota::new(limits.http_bytes()),
            requests: Quota::new(limits.max_requests),
            waiting_requests: Quota::new(limits.max_waiting_requests),
            pending_proposals: Quota::new(limits.queue_bytes()),
            scans: FairSemaphore::new(MAX_CONCURRENT_SCANS),
            scan_views: FairSemaphore::new(MAX_SCAN_VIEWS),
            lookups: FairSemaphore::new(MAX_CONCURRENT_LOOKUPS),
            parses: FairSemaphore::new(MAX_CONCURRENT_PARSES),
            simulations: FairSemaphore::new(MAX_CONCURRENT_SIMULATIONS),
            scrapes: FairSemaphore::new(1),
        }
    }
}
