//! Machine definitions, their simulations, and the migration of instances between
//! versions. `deploy` applies definitions, and `links` follows them to other machines.

mod deploy;
mod links;

use std::time::{Duration, Instant};

use quorate_api::access::Role;
use quorate_api::definition::{MachineDefinition, MachineList};
use quorate_api::deletion::{DeletedMachine, Deletion};
use quorate_api::outcome::RejectionCode;
use quorate_api::simulation::{Simulate, Simulated};
use quorate_api::statistics::Statistics;
use quorate_machine::simulation::{SimulationError, simulate};
use quorate_machine::{Command, Reply, View};

use super::request::read::page_len;
use super::{Page, Read, RequestContext, Service};
use crate::erased::run_blocking;
use crate::error::{ApiError, Result};

/// Ends a simulation of which the steps are few but expensive.
const MAX_SIMULATION_TIME: Duration = Duration::from_secs(5);

impl Service {
    /// Lists the machines that the caller may read.
    pub(crate) async fn list_machines(
        &self,
        context: &RequestContext,
        page: Page,
    ) -> Result<Read<MachineList>> {
        self.authorize(context, Role::Reader)?;
        let limit = page_len(page.limit)?;
        let cursors = self.cursors("machines")?;
        let after = cursors.decode(page.cursor)?;
        let read = self
            .scan(context, move |view, _| Ok(view.machines_page(limit, after.as_deref())))
            .await?;
        Ok(read.map(|(mut machines, next)| {
            machines.retain(|summary| context.has_role(Role::Reader, &summary.machine));
            MachineList { machines, cursor: cursors.encode(next) }
        }))
    }

    /// Returns a definition, by default the latest version.
    pub(crate) async fn get_machine(
        &self,
        context: &RequestContext,
        machine: String,
        version: Option<u64>,
    ) -> Result<Read<MachineDefinition>> {
        self.authorize_machine(context, Role::Reader, &machine)?;
        let query = move |view: &View, _| {
            Ok((view.definition(&machine, version)?, view.is_building_indexes(&machine)))
        };
        // An older version may be retired, and then has to be read from the disk and compiled.
        let read = match version {
            Some(_) => self.scan(context, query).await?,
            None => self.read(context, move |registry, now_ms| query(registry, now_ms)).await?,
        };
        read.try_map(|(definition, building_indexes)| {
            Ok(MachineDefinition {
                building_indexes,
                machine: definition.name().to_owned(),
                version: definition.version(),
                hash: definition.hash().to_string(),
                definition: serde_json::from_str(definition.canonical_json())
                    .map_err(ApiError::internal)?,
            })
        })
    }

    /// Deletes a machine that has no instances. Without `force`, nothing else may need it.
    pub(crate) async fn delete_machine(
        &self,
        context: &RequestContext,
        machine: String,
        force: bool,
    ) -> Result<Deletion<DeletedMachine>> {
        self.authorize_machine(context, Role::Definer, &machine)?;
        let result = self
            .execute(context.write_options()?, Command::Drop { machine: machine.clone(), force })
            .await?;
        match result.map(|proposed| proposed.reply) {
            Ok(Reply::Dropped { index, term }) => {
                Ok(Deletion::Deleted(DeletedMachine { machine, index, term }))
            }
            Ok(_) => Err(ApiError::unexpected_reply()),
            Err(mut rejection) => {
                if rejection.code == RejectionCode::Conflict && !force {
                    let dependents = self.dependents(context, machine).await;
                    if !dependents.is_empty() {
                        rejection.detail = format!("{} (named by {dependents})", rejection.detail);
                    }
                }
                Ok(Deletion::Rejected(rejection))
            }
        }
    }

    /// Runs one instance in a registry of its own, by default with the latest version.
    pub(crate) async fn simulate(
        &self,
        context: &RequestContext,
        machine: String,
        version: Option<u64>,
        request: Simulate,
    ) -> Result<Read<Simulated>> {
        self.authorize_machine(context, Role::Reader, &machine)?;
        let caller = context.clone();
        let query = move |view: &View, now_ms| {
            let definition = view.definition(&machine, version)?;
            let may_read = |machine: &str| caller.has_role(Role::Reader, machine);
            let others = links::reachable(view, &definition, may_read);
            Ok((definition, others, now_ms))
        };
        let Read { value: (definition, others, now_ms), headers } =
            self.scan(context, query).await?;
        let permit = self.acquire(context, &self.shares.simulations).await?;
        let run = move || {
            let start = Instant::now();
            let is_out_of_time = || start.elapsed() > MAX_SIMULATION_TIME;
            simulate(&definition, &others, now_ms, request, &is_out_of_time)
        };
        let result = run_blocking(move || permit.run(run)).await;
        let value = result.map_err(ApiError::internal)?.map_err(|error| {
            let hint =
                if let SimulationError::InvalidStep(..) | SimulationError::InvalidTime = error {
                    r#"send steps such as {"event": "pay", "data": {}} and {"skip": "1m"}"#
                } else {
                    "send fewer steps, or advance the clock by less"
                };
            ApiError::invalid_argument(error.to_string(), hint)
        })?;
        Ok(Read { value, headers })
    }

    /// Returns the instances in each state, and the counts and durations of the transitions.
    pub(crate) async fn get_statistics(
        &self,
        context: &RequestContext,
        machine: String,
    ) -> Result<Read<Statistics>> {
        self.authorize_machine(context, Role::Reader, &machine)?;
        self.scan(context, move |view, now_ms| view.statistics(&machine, now_ms)).await
    }
}
