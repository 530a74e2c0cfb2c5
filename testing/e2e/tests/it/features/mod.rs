//! Guarantees of declared machines that take several processes to test.

mod bulk_jobs;
mod job_queue;
mod regions;
mod sagas;
