//! Guarantees of declared machines that take several processes to test.

mod idempotency;
mod job_queue;
