//! Guarantees of declared machines that take several processes to test.

mod children;
mod idempotency;
mod job_queue;
