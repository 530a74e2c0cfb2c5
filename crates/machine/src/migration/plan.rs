//! The dry run of a migration.

use quorate_api::migration::{MigrationPlan, MigrationRow};
use quorate_definition::StateId;
use quorate_definition::meter::Meter;

use super::chain::Chain;
use crate::error::QueryError;
use crate::instance::{Database, Leaf};
use crate::invocation::RunChanges;

/// What a dry run has found out about the oldest instances with one version and state.
#[derive(Default)]
struct Sample {
    tried: u64,
    tasks_cancelled: u64,
    tasks_started: u64,
    error: Option<String>,
}

/// Implements [`View::migration`](crate::View::migration).
pub(crate) fn plan_migration(
    db: &Database,
    machine: &str,
    now_ms: u64,
    from: Option<&str>,
) -> Result<MigrationPlan, QueryError> {
    let population = db.find_population(machine)?;
    let latest = population.latest();
    let chain = Chain::new(population.machine);
    let page_meter = Meter::default();
    // Trying instances is only a sample, so it does not shorten the page.
    let sample_meter = Meter::default();
    let from = from.and_then(read_cursor);
    let mut plan = MigrationPlan {
        machine: machine.to_owned(),
        version: latest.version(),
        rows: Vec::new(),
        cursor: None,
    };
    let leaves = population.occupied(None).into_iter();
    for leaf in leaves.filter(|leaf| leaf.version < latest.version() && Some(*leaf) >= from) {
        if page_meter.is_exhausted() {
            plan.cursor = Some(format!("{} {}", leaf.version, leaf.state.0));
            break;
        }
        let mut row = MigrationRow {
            version: leaf.version,
            state: population.path(leaf).to_owned(),
            to: None,
            instances: population.occupants(leaf).count,
            tasks_cancelled: 0,
            tasks_started: 0,
            error: None,
        };
        match chain.target(leaf, &page_meter) {
            Ok(to) => {
                let sample = sample(db, &chain, leaf, now_ms, &sample_meter);
                let old = population.machine.definition(leaf.version);
                let each = RunChanges::between(old, leaf.state, latest, to);
                let others = row.instances - sample.tried;
                row.to = Some(latest.state_name(to).to_owned());
                row.tasks_cancelled = sample.tasks_cancelled + others * each.cancelled();
                row.tasks_started = sample.tasks_started + others * each.started();
                row.error = sample.error;
            }
            Err(blocker) => row.error = Some(blocker.to_string()),
        }
        plan.rows.push(row);
    }
    Ok(plan)
}

/// Tries to migrate the instances in `leaf`, until the budget is spent or one of them fails.
fn sample(db: &Database, chain: &Chain<'_>, leaf: Leaf, now_ms: u64, meter: &Meter) -> Sample {
    let mut sample = Sample::default();
    let mut instances = db.by_age(db.population(chain.machine), &[leaf], None, meter);
    while !meter.is_exhausted() && sample.error.is_none() {
        let Some((_, id)) = instances.next() else { break };
        let instance = db.load_indexed(chain.machine, &id, meter);
        sample.tried += 1;
        match chain.migrate(&instance, &db.zones, now_ms, meter) {
            Ok(migrated) => {
                let tasks = RunChanges::in_migration(
                    &instance,
                    chain.machine.latest(),
                    migrated.state,
                    migrated.exited,
                );
                sample.tasks_cancelled += tasks.cancelled();
                sample.tasks_started += tasks.started();
            }
            Err(reason) => sample.error = Some(format!("{id}: {reason}")),
        }
    }
    sample
}

/// The cursor of a plan names the version and the state of the next row.
fn read_cursor(cursor: &str) -> Option<Leaf> {
    let (version, state) = cursor.split_once(' ')?;
    Some(Leaf { version: version.parse().ok()?, state: StateId(state.parse().ok()?) })
}
