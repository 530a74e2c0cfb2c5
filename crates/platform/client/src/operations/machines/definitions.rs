//! Machine definitions.

use quorate_api::definition::{DefinitionApplied, MachineDefinition, MachineList};
use quorate_api::deletion::DeletedMachine;
use quorate_api::deployment::is_json;
use quorate_api::simulation::{Simulate, Simulated};

use crate::client::Client;
use crate::error::ClientError;
use crate::http::Operation;
use crate::machine::Machine;
use crate::operations::draft::Draft;
use crate::operations::reads::list::List;
use crate::operations::reads::query::Query;
use crate::operations::writes::single::Delete;

/// Machines.
impl Client {
    /// Uploads a definition in TOML or JSON. Uploading the same definition again has no effect. See
    /// [`Machine`] for an example, and [`apply_all`](Self::apply_all) for machines that change together.
    ///
    /// # Errors
    ///
    /// - Refused with `invalid_definition`; the `errors` of the problem have the details.
    /// - Refused with `invalid_argument` if the definition is that of another machine.
    /// - Refused with `version_conflict` if its version exists with another definition, or is below
    ///   the latest.
    /// - Refused with `refused` if it is incompatible with a version in use; the problem lists the
    ///   `breaks`.
    /// - Refused with `limit_reached` or `quota_exceeded` if the cluster has no capacity for it.
    /// - The [common errors](Client#errors); it needs the role `definer`.
    pub async fn apply(
        &self,
        machine: impl Machine,
        definition: &str,
    ) -> Result<DefinitionApplied, ClientError> {
        let content_type =
            if is_json(definition) { "application/json" } else { "application/toml" };
        let operation = Operation::put(&["v1", "machines", machine.name()]);
        self.call(&operation.body(content_type, definition.to_owned())).await
    }

    /// Lists the machines that the caller may read, sorted by name.
    ///
    /// # Errors
    ///
    /// See [`List::page`].
    pub fn machines(&self) -> List<MachineList> {
        List::new(Draft::new(self, ""), Operation::get(&["v1", "machines"]))
    }

    /// Returns the definition of a machine.
    ///
    /// # Errors
    ///
    /// Refused with `machine_not_found` if the machine or the version does not exist. See also the
    /// [common errors](Client#errors).
    pub fn machine(&self, machine: impl Machine) -> Query<MachineDefinition> {
        Query::new(self, &["v1", "machines", machine.name()])
    }

    /// Deletes a machine that has no instances, with all its versions.
    ///
    /// # Errors
    ///
    /// Rejected with `machine_not_found`, or `conflict` if the machine is still in use. See also
    /// the [common errors](Client#errors); it needs the role `definer`.
    pub fn delete_machine(&self, machine: impl Machine) -> Delete<DeletedMachine> {
        Delete::new(self, &["v1", "machines", machine.name()])
    }

    /// Runs one instance in the memory of a node, by default with the latest version. Nothing is
    /// stored. Rejected steps are not errors: check `rejections`.
    ///
    /// # Errors
    ///
    /// Refused with `machine_not_found` if the machine or the version does not exist, or
    /// `invalid_argument` if the request cannot be simulated. See also the
    /// [common errors](Client#errors).
    pub async fn simulate(
        &self,
        machine: impl Machine,
        version: Option<u64>,
        request: &Simulate,
    ) -> Result<Simulated, ClientError> {
        let operation = Operation::post(&["v1", "machines", machine.name(), "simulate"]);
        self.call(&operation.query("version", version).json(request)?.idempotent()).await
    }
}
