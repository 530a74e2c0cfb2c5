//! The bound on the calls that wait in a client.

use std::sync::{Arc, Mutex};

use quorate_api::problem::{Problem, ProblemCode};

use crate::error::{AttemptError, AttemptErrorKind, ClientError};
use crate::http::lock;

const MAX_QUEUED_BYTES: usize = 64 << 20;

#[derive(Debug)]
pub(super) struct Capacity {
    max_calls: usize,
    usage: Arc<Mutex<Usage>>,
}

#[derive(Debug, Default)]
struct Usage {
    calls: usize,
    bytes: usize,
}

/// Counts a call until it is dropped.
#[derive(Debug)]
pub(super) struct Permit {
    usage: Arc<Mutex<Usage>>,
    bytes: usize,
}

impl Capacity {
    pub(super) fn new(max_calls: usize) -> Capacity {
        // Even a call that is sent immediately passes through the queue.
        Capacity { max_calls: max_calls.max(1), usage: Arc::default() }
    }

    /// Counts a new call, unless the queue is at capacity.
    pub(super) fn admit(&self, bytes: usize) -> Result<Permit, ClientError> {
        let mut usage = lock(&self.usage);
        if usage.calls < self.max_calls && usage.bytes + bytes <= MAX_QUEUED_BYTES {
            return Ok(self.add(&mut usage, bytes));
        }
        let problem = Problem::new(
            ProblemCode::Overloaded,
            format!("{} calls with {} bytes are waiting already", usage.calls, usage.bytes),
            "make fewer concurrent calls, or raise max_queued_calls",
        );
        let kind = AttemptErrorKind::of_problem(problem);
        let failures = vec![AttemptError { endpoint: "this client".to_owned(), kind }];
        Err(ClientError::NotAccepted { attempts: 0, failures })
    }

    /// Counts a call that has come back from a request. It may have been applied, so it is not
    /// refused; the size of the open requests bounds the excess.
    pub(super) fn readmit(&self, bytes: usize) -> Permit {
        self.add(&mut lock(&self.usage), bytes)
    }

    fn add(&self, usage: &mut Usage, bytes: usize) -> Permit {
        usage.calls += 1;
        usage.bytes += bytes;
        Permit { usage: Arc::clone(&self.usage), bytes }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut usage = lock(&self.usage);
        usage.calls -= 1;
        usage.bytes -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_calls_fill_the_queue_until_they_leave() {
        let capacity = Capacity::new(100);
        let large = capacity.admit(MAX_QUEUED_BYTES).unwrap();
        assert!(capacity.admit(1).is_err());
        drop(large);
        assert!(capacity.admit(1).is_ok());
    }
}
