//! Machine definitions and migrations.

use quorate_api::definition::{DefinitionApplied, MachineDefinition, MachineList};
use quorate_api::migration::{MigrationBatch, MigrationPlan};
use quorate_api::simulation::{Simulate, Simulated};
use quorate_api::statistics::Statistics;
use quorate_api::take::{DeletedMachine, Deletion};

use crate::client::Client;
use crate::error::ClientError;
use crate::http::Operation;
use crate::machine::Machine;
use crate::operations::Raw;
use crate::operations::options::{DefinitionFormat, DiagramFormat, PageQuery, WriteOptions};

/// Machines.
impl Client {
    /// Returns the latest definition of a machine.
    pub async fn machine(&self, machine: impl Machine) -> Result<MachineDefinition, ClientError> {
        self.call(&Operation::get(&["v1", "machines", machine.name()])).await
    }

    /// Returns a specific version of a machine's definition.
    pub async fn machine_version(
        &self,
        machine: impl Machine,
        version: u64,
    ) -> Result<MachineDefinition, ClientError> {
        self.call(
            &Operation::get(&["v1", "machines", machine.name()]).query("version", Some(version)),
        )
        .await
    }

    /// Draws the latest version of a machine, with the number of instances in each state.
    pub async fn diagram(
        &self,
        machine: impl Machine,
        format: DiagramFormat,
    ) -> Result<String, ClientError> {
        self.call_text(&diagram(machine.name(), format)).await
    }

    /// Like [`diagram`](Self::diagram), for a specific version.
    pub async fn diagram_of_version(
        &self,
        machine: impl Machine,
        version: u64,
        format: DiagramFormat,
    ) -> Result<String, ClientError> {
        self.call_text(&diagram(machine.name(), format).query("version", Some(version))).await
    }

    /// Runs one instance in the memory of a node, by default with the latest version. Nothing is
    /// stored. Rejected steps are not errors: check `rejections`.
    pub async fn simulate(
        &self,
        machine: impl Machine,
        version: Option<u64>,
        request: &Simulate,
    ) -> Result<Simulated, ClientError> {
        let operation = Operation::post(&["v1", "machines", machine.name(), "simulate"]);
        self.call(&operation.query("version", version).json(request)?.idempotent()).await
    }

    /// Returns the instances in each state, and how often and after how long each transition was
    /// taken.
    pub async fn statistics(&self, machine: impl Machine) -> Result<Statistics, ClientError> {
        self.call(&Operation::get(&["v1", "machines", machine.name(), "statistics"])).await
    }

    /// Shows where [`migrate`](Self::migrate) would move the instances of older versions.
    /// Fetches all pages of the plan.
    pub async fn migration(&self, machine: impl Machine) -> Result<MigrationPlan, ClientError> {
        let page = || Operation::get(&["v1", "machines", machine.name(), "migration"]);
        let mut plan: MigrationPlan = self.call(&page()).await?;
        while let Some(cursor) = plan.cursor.take() {
            let next: MigrationPlan = self.call(&page().query("cursor", Some(cursor))).await?;
            plan.rows.extend(next.rows);
            plan.cursor = next.cursor;
        }
        Ok(plan)
    }

    /// Migrates a first batch of instances to the latest version. While the response has a
    /// `cursor`, pass it to [`continue_migration`](Self::continue_migration).
    pub async fn migrate(&self, machine: impl Machine) -> Result<MigrationBatch, ClientError> {
        self.call(&migrate(machine.name())).await
    }

    /// Migrates the batch of instances after `cursor`.
    pub async fn continue_migration(
        &self,
        machine: impl Machine,
        cursor: &str,
    ) -> Result<MigrationBatch, ClientError> {
        self.call(&migrate(machine.name()).query("cursor", Some(cursor))).await
    }

    /// Migrates the first batch of instances, or the one after `cursor`, to `version`.
    ///
    /// # Errors
    ///
    /// [`ClientError::Refused`] with `version_conflict` if `version` is not the latest.
    pub async fn migrate_to(
        &self,
        machine: impl Machine,
        version: u64,
        cursor: Option<&str>,
    ) -> Result<MigrationBatch, ClientError> {
        let operation = migrate(machine.name()).query("version", Some(version));
        self.call(&operation.query("cursor", cursor)).await
    }
}

/// Machines.
impl Raw<'_> {
    /// Uploads a machine definition. Uploading the same definition again has no effect.
    ///
    /// # Errors
    ///
    /// An invalid definition is [`ClientError::Refused`], with the details in `problem.errors`.
    pub async fn apply(
        self,
        machine: &str,
        format: DefinitionFormat,
        text: String,
    ) -> Result<DefinitionApplied, ClientError> {
        let content_type = match format {
            DefinitionFormat::Toml => "application/toml",
            DefinitionFormat::Json => "application/json",
        };
        self.0.call(&Operation::put(&["v1", "machines", machine]).body(content_type, text)).await
    }

    /// Lists one page of machines.
    pub async fn machines(self, page: &PageQuery) -> Result<MachineList, ClientError> {
        self.0
            .call(
                &Operation::get(&["v1", "machines"])
                    .query("limit", page.limit)
                    .query("cursor", page.cursor.as_ref()),
            )
            .await
    }

    /// Deletes a machine. The deletion is rejected if the machine has instances.
    pub async fn delete_machine(
        self,
        machine: &str,
        options: &WriteOptions,
    ) -> Result<Deletion<DeletedMachine>, ClientError> {
        self.0
            .call(
                &Operation::delete(&["v1", "machines", machine])
                    .options(&self.0.with_key(options))?,
            )
            .await
    }
}

fn diagram(machine: &str, format: DiagramFormat) -> Operation {
    let format = match format {
        DiagramFormat::Text => "text",
        DiagramFormat::Svg => "svg",
        DiagramFormat::Mermaid => "mermaid",
        DiagramFormat::Dot => "dot",
    };
    Operation::get(&["v1", "machines", machine, "diagram"]).query("format", Some(format))
}

/// Idempotent, because no instance is migrated twice.
fn migrate(machine: &str) -> Operation {
    Operation::post(&["v1", "machines", machine, "migration"]).idempotent()
}
