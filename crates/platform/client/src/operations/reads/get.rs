//! Reading instances by their ids.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_api::instance::Instance;
use quorate_api::problem::{ProblemCode, WasApplied};
use quorate_api::read::{InstanceRead, MAX_READS};
use serde::de::DeserializeOwned;

use crate::client::{decode_typed, final_response};
use crate::http::{Operation, RawResponse, trace};
use crate::sharing::format::{Answer, Format, Item};
use crate::sharing::{ITEM_OVERHEAD_BYTES, fitting};
use crate::{AttemptError, Client, ClientError, Machine};

/// An instance with the types of the machine `M`.
type InstanceOf<M> = Instance<<M as Machine>::State, <M as Machine>::Context>;

/// Reads.
impl Client {
    /// Reads an instance. Concurrent calls [share requests](Client#concurrent-calls). See the
    /// [crate documentation](crate) for an example.
    ///
    /// # Errors
    ///
    /// Refused with `machine_not_found` or `instance_not_found`, [`ClientError::TypeMismatch`] if
    /// the instance does not match the types of `M`, or a [common error](Client#errors).
    pub async fn get<M: Machine>(
        &self,
        machine: M,
        id: &str,
    ) -> Result<InstanceOf<M>, ClientError> {
        let machine = machine.name().to_owned();
        let operation = Operation::get(&["v1", "machines", &machine, "instances", id]);
        // With an empty name, the path is that of no instance, and has an error of its own.
        if machine.is_empty() || id.is_empty() {
            return Box::pin(self.call_typed::<_, Instance>(&operation)).await;
        }
        let read = InstanceRead { machine, id: id.to_owned(), trace: trace::current() };
        let operation = operation.with_trace(read.trace.as_deref());
        let response = self.send_shared(Format::Reads, operation, Item::new(&read)?).await?;
        decode_typed::<_, Instance>(&response)
    }

    /// Reads any number of instances, and returns them in the order of the ids, with `None` for
    /// each that does not exist.
    ///
    /// A request reads up to 1,000 of them, or fewer if they are large, with one confirmation of the
    /// leader. The call timeout applies to each request.
    ///
    /// # Errors
    ///
    /// Those of [`get`](Self::get), except for `instance_not_found`.
    ///
    /// # Examples
    ///
    /// ```
    #[doc = connect!()]
    /// client.create("lifecycle", ()).id("7").await?;
    /// let found = client.get_many("lifecycle", ["7", "8"]).await?;
    /// assert!(found[0].is_some() && found[1].is_none());
    /// # Ok(()) }
    /// ```
    pub fn get_many<M: Machine>(
        &self,
        machine: M,
        ids: impl IntoIterator<Item = impl Into<String>>,
    ) -> impl Future<Output = Result<Vec<Option<InstanceOf<M>>>, ClientError>> + Send {
        let read = |id| InstanceRead { machine: machine.name().to_owned(), id, trace: None };
        let items: Result<Vec<_>, _> =
            ids.into_iter().map(|id| Item::new(&read(id.into()))).collect();
        async move { self.read_all(&items?).await }
    }

    async fn read_all<T: DeserializeOwned>(
        &self,
        items: &[Item],
    ) -> Result<Vec<Option<T>>, ClientError> {
        let mut instances: Vec<_> = items.iter().map(|_| None).collect();
        let mut unread: VecDeque<_> = (0..items.len()).collect();
        let mut attempts = self.begin_call();
        let mut max_len = MAX_READS;
        while !unread.is_empty() {
            let unread_before = unread.len();
            let sizes = unread.iter().map(|index| items[*index].bytes() + ITEM_OVERHEAD_BYTES);
            let len = fitting(sizes, max_len, crate::MAX_BATCH_BYTES);
            let sent: Vec<_> = unread.drain(..len).collect();
            let reads = sent.iter().map(|index| (&items[*index], Duration::ZERO));
            let call = Operation { inherits_trace: true, ..Format::Reads.operation(reads) };
            let result = self.send_with_retry(&call, &mut attempts).await;
            // A node or a proxy may have a lower limit than this client.
            let is_too_large = matches!(
                result,
                Ok(RawResponse { status: 413, .. }) | Err(ClientError::Refused { status: 413, .. })
            );
            if is_too_large && len > 1 {
                max_len = len / 2;
                unread.extend(sent);
                attempts = self.begin_call();
                continue;
            }
            let mut response = result?;
            let answers = Format::Reads.split(&mut response, len).map_err(|detail| {
                let endpoint = response.endpoint.clone();
                ClientError::InvalidResponse { endpoint, detail, applied: WasApplied::No }
            })?;

            let mut failure = None;
            for (index, answer) in sent.into_iter().zip(answers) {
                match answer {
                    Answer::Final(answer) => match final_response(&call, answer, &attempts) {
                        Ok(found) => instances[index] = Some(decode_typed::<_, Instance>(&found)?),
                        Err(error) if is_missing_instance(&error) => {}
                        Err(error) => return Err(error),
                    },
                    Answer::Unprocessed => unread.push_back(index),
                    Answer::Transient(kind) | Answer::Missing(kind) => {
                        unread.push_back(index);
                        failure = Some(kind);
                    }
                }
            }
            if let Some(kind) = failure {
                self.on_failure(&mut attempts, AttemptError { endpoint: response.endpoint, kind });
            }
            if unread.len() < unread_before {
                attempts = self.begin_call();
            }
        }
        Ok(instances)
    }
}

fn is_missing_instance(error: &ClientError) -> bool {
    error.problem().is_some_and(|problem| problem.code == ProblemCode::InstanceNotFound)
}
