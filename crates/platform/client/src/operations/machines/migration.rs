//! Migrates instances to the latest version of their machine.

use futures_util::stream;
use quorate_api::migration::{Migrate, MigrationStep};

use crate::http::Operation;
use crate::operations::draft::{Draft, ResponseFuture};
use crate::{Client, ClientError, Items, Machine};

/// Migrations.
impl Client {
    /// Migrates instances to the latest version.
    ///
    /// # Errors
    ///
    /// Refused with `machine_not_found`, with `invalid_argument` if the condition or the limit is
    /// invalid, or with `version_conflict` if a newer version is applied meanwhile. See also the
    /// [common errors](Client#errors); it needs the role `definer`. An instance that cannot migrate
    /// is not an error: it stays as it is, and counts as `failed`.
    ///
    /// # Examples
    ///
    /// ```
    #[doc = connect!()]
    /// let plan = client.migrate("lifecycle").dry_run().await?;
    /// if plan.failed == 0 {
    ///     client.migrate("lifecycle").version(plan.version).await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn migrate(&self, machine: impl Machine) -> Migration {
        Migration { draft: Draft::new(self, machine.name()), body: Migrate::default() }
    }
}

/// A migration; [`Client::migrate`] has its errors.
///
/// The cluster works in bounded steps. Awaiting the migration carries out all of them, and returns
/// their sum. After an error, the earlier steps remain applied.
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Migration {
    draft: Draft,
    body: Migrate,
}

impl Migration {
    /// Fails unless this is the latest version. Default: the one that the first step finds.
    pub fn version(mut self, version: u64) -> Self {
        self.body.version = Some(version);
        self
    }

    /// Selects the instances that satisfy an expression in their old version.
    pub fn filter(mut self, condition: impl Into<String>) -> Self {
        self.body.condition = Some(condition.into());
        self
    }

    /// Stops after this many instances have migrated. Unfinished ones come first.
    pub fn limit(mut self, limit: u64) -> Self {
        self.body.limit = Some(limit);
        self
    }

    /// Cancels the runs that do not correspond to the new invocations or that have an incident, and
    /// starts the new invocations.
    pub fn restart(mut self) -> Self {
        self.body.restart = true;
        self
    }

    /// Migrates instances even if work may be repeated, skipped or become an incident, or a timer
    /// would fire.
    pub fn force(mut self) -> Self {
        self.body.force = true;
        self
    }

    /// Lets values of the context be dropped or reset.
    pub fn allow_data_loss(mut self) -> Self {
        self.body.allow_data_loss = true;
        self
    }

    /// Only finds out what would happen.
    pub fn dry_run(mut self) -> Self {
        self.body.dry_run = true;
        self
    }

    /// Returns all steps, at least one, and carries out each when it is read.
    pub fn stream(self) -> Items<MigrationStep> {
        Items::new(stream::try_unfold(Some(self), |request| async move {
            let Some(mut request) = request else { return Ok(None) };
            let step = request.next_step().await?;
            let rest = step.cursor.is_some().then_some(request);
            Ok(Some((step, rest)))
        }))
    }

    /// The step has no cursor if it has reached the limit.
    async fn next_step(&mut self) -> Result<MigrationStep, ClientError> {
        let path = ["v1", "machines", &self.draft.machine, "migration"];
        let mut step: MigrationStep =
            self.draft.send(Operation::post(&path).json(&self.body)?).await?;
        self.body.version = Some(step.version);
        self.body.limit = self.body.limit.map(|limit| limit.saturating_sub(step.moved));
        if self.body.limit == Some(0) {
            step.cursor = None;
        }
        self.body.cursor.clone_from(&step.cursor);
        Ok(step)
    }
}

impl IntoFuture for Migration {
    type Output = Result<MigrationStep, ClientError>;
    type IntoFuture = ResponseFuture<MigrationStep>;

    fn into_future(mut self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut sum = self.next_step().await?;
            while sum.cursor.is_some() {
                let step = self.next_step().await;
                sum += step.map_err(|error| error.after_earlier_steps(self.body.dry_run))?;
            }
            Ok(sum)
        })
    }
}
