//! Applies several definitions in one atomic step.

use quorate_api::deployment::{ApplyDefinitions, Deployment};

use crate::client::Client;
use crate::error::ClientError;
use crate::http::Operation;
use crate::operations::draft::{Draft, ResponseFuture};

impl Client {
    /// Applies definitions in TOML or JSON: all of them, or none. They are checked against each other,
    /// and against every version in use.
    ///
    /// # Errors
    ///
    /// Those of [`apply`](Self::apply); it needs the role `definer` for each machine.
    pub fn apply_all(&self, definitions: impl IntoIterator<Item = impl Into<String>>) -> ApplyAll {
        let definitions = definitions.into_iter().map(Into::into).collect();
        let body = ApplyDefinitions { definitions, ..ApplyDefinitions::default() };
        ApplyAll { draft: Draft::new(self, ""), body }
    }
}

/// A deployment; [`Client::apply_all`] has its errors.
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct ApplyAll {
    draft: Draft,
    body: ApplyDefinitions,
}

impl ApplyAll {
    /// Applies the definitions despite `breaks`. Incompatible work then becomes an incident.
    pub fn force(mut self) -> Self {
        self.body.force = true;
        self
    }

    /// Only returns the plan. Its `breaks` are then not an error.
    pub fn dry_run(mut self) -> Self {
        self.body.dry_run = true;
        self
    }

    /// Adds each superseded definition again, as the next version of its machine.
    pub fn rollback(mut self) -> Self {
        self.body.rollback = true;
        self
    }

    write_options!();
}

impl IntoFuture for ApplyAll {
    type Output = Result<Deployment, ClientError>;
    type IntoFuture = ResponseFuture<Deployment>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            self.draft.send(Operation::post(&["v1", "deployments"]).json(&self.body)?).await
        })
    }
}
