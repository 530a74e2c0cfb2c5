//! Reads that have options and a single response.

use std::marker::PhantomData;

use quorate_api::definition::MachineDefinition;
use quorate_api::instance::Count;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::http::Operation;
use crate::operations::draft::{Draft, ResponseFuture, Types};
use crate::{Client, ClientError, Machine};

/// Counts.
impl Client {
    /// Counts the instances of a machine by state. The count is exact at its `position`.
    ///
    /// # Errors
    ///
    /// Refused with `machine_not_found`, or `invalid_argument` if the filter is not a valid
    /// expression. See also the [common errors](Client#errors).
    pub fn count(&self, machine: impl Machine) -> Query<Count> {
        Query::new(self, &["v1", "machines", machine.name(), "count"])
    }
}

/// A read with options; [`Client::count`] and [`Client::machine`] have its errors.
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Query<T> {
    draft: Draft,
    operation: Operation,
    response: Types<T>,
}

impl<T> Query<T> {
    pub(crate) fn new(client: &Client, path: &[&str]) -> Self {
        Query {
            draft: Draft::new(client, ""),
            operation: Operation::get(path),
            response: PhantomData,
        }
    }
}

impl Query<Count> {
    /// Counts only the instances that match an expression, e.g. `ctx.customer == $customer`. Unless an
    /// index serves it, the server reads every instance, and may time out.
    pub fn filter(self, condition: impl Into<String>) -> Self {
        Query { operation: self.operation.query("where", Some(condition.into())), ..self }
    }

    /// Sets `$name` in the [`filter`](Self::filter) to a string, a number, a boolean or a list of these.
    pub fn param(mut self, name: impl Into<String>, value: impl Serialize) -> Self {
        let params = self.draft.bind(name, value);
        Query { operation: self.operation.query("where_params", Some(params)), ..self }
    }
}

impl Query<MachineDefinition> {
    /// Selects a version. Default: the latest.
    pub fn version(self, version: u64) -> Self {
        Query { operation: self.operation.query("version", Some(version)), ..self }
    }
}

impl<T: DeserializeOwned + Send + 'static> IntoFuture for Query<T> {
    type Output = Result<T, ClientError>;
    type IntoFuture = ResponseFuture<T>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            self.draft.check()?;
            self.draft.client.call(&self.operation).await
        })
    }
}
