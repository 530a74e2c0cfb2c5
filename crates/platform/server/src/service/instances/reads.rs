//! Reading many instances from one view, and so with one confirmation of the leader.

use std::io::ErrorKind;
use std::sync::Arc;

use quorate_api::access::Role;
use quorate_api::problem::ProblemCode;
use quorate_api::read::{InstanceRead, MAX_READS, ReadResult, ReadResults};
use quorate_machine::{QueryError, View};

use crate::error::{ApiError, Result};
use crate::service::request::read::{ResponseSize, check_len};
use crate::service::{Read, RequestContext, Service, incidents};
use crate::telemetry::record_status;

/// The error for an unknown machine suggests a name, which takes as long as many reads.
const MAX_UNKNOWN_MACHINES: usize = 8;
/// A larger response takes milliseconds to build, so it counts as a scan.
const MAX_LOOKUP_BYTES: usize = 128 << 10;

impl Service {
    /// An error in `reads` is that of an item which the transport could not decode.
    pub(crate) async fn get_instances(
        &self,
        context: &RequestContext,
        mut reads: Vec<Result<InstanceRead>>,
    ) -> Result<Read<ReadResults>> {
        self.authorize(context, Role::Reader)?;
        check_len("reads", reads.len(), MAX_READS)?;
        let traces = reads.iter_mut().map(|read| read.as_mut().ok()?.trace.take());
        let spans: Vec<_> = traces.map(|trace| context.call_span(trace)).collect();
        let authorize = |read: InstanceRead| {
            self.authorize_machine(context, Role::Reader, &read.machine).map(|()| read)
        };
        let reads: Arc<[_]> = reads.into_iter().map(|read| read.and_then(authorize)).collect();

        let lookup = {
            let reads = Arc::clone(&reads);
            move |view: &View| read_all(view, &reads, ResponseSize::with_limit(MAX_LOOKUP_BYTES))
        };
        let mut read = self.look_up_recent(context, lookup).await?;
        if read.value.results.iter().any(|result| result.unprocessed) {
            drop(read);
            let scan = move |view: &View, _| read_all(view, &reads, ResponseSize::default());
            read = Box::pin(self.scan(context, scan)).await?;
        }
        for (result, span) in read.value.results.iter_mut().zip(&spans) {
            record_status(span, result.error.as_ref().map_or(200, |it| it.status_codes().status));
            if let Some(instance) = &mut result.instance {
                incidents::redact(context, &mut instance.incidents);
            }
        }
        Ok(read)
    }
}

fn read_all(
    view: &View,
    reads: &[Result<InstanceRead>],
    mut size: ResponseSize,
) -> Result<ReadResults, QueryError> {
    let mut unknown_machines = 0;
    let mut results = Vec::with_capacity(reads.len());
    for read in reads {
        let mut result = ReadResult::default();
        match read {
            Err(error) => result.error = Some(error.clone().into_problem()),
            Ok(_) if size.is_full() || unknown_machines == MAX_UNKNOWN_MACHINES => {
                result.unprocessed = true
            }
            Ok(read) => match view.instance(&read.machine, &read.id) {
                Ok(instance) => result.instance = Some(instance),
                // The caller starts again, on a thread that may wait for the disk.
                Err(error @ QueryError::Storage { kind: ErrorKind::WouldBlock, .. }) => {
                    return Err(error);
                }
                Err(error) => result.error = Some(ApiError::from(error).into_problem()),
            },
        }
        size.add(&result);
        if result.error.as_ref().is_some_and(|error| error.code == ProblemCode::MachineNotFound) {
            unknown_machines += 1;
        }
        results.push(result);
    }
    Ok(ReadResults { results })
}
