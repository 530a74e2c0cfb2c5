//! The actions and expectations of a scenario that concern incidents and waiting work.
//!
//! Expectations cover all instances, because a step often causes a failure in another one.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::incident::{Incident, IncidentFilter, Repaired};
use quorate_api::task::TaskError;
use quorate_client::request::Page;
use quorate_machine::simulation::Simulation;
use quorate_machine::{Command, QueryError, Remedy, RepairCommand, Reply};
use toml::Spanned;

use super::file::{Codes, Expect, Fault, Step};
use super::run::mismatch;
use crate::commands::incident::describe::{describe_incident, describe_waiting};

/// Notices the incidents that a step raises, even if a later timer of the same step ends them.
pub(super) struct NewIncidents {
    earlier: BTreeSet<u64>,
    raised: BTreeMap<u64, Incident>,
}

impl NewIncidents {
    pub(super) fn after(simulation: &Simulation) -> NewIncidents {
        let earlier = open_incidents(simulation).iter().map(|it| it.id).collect();
        NewIncidents { earlier, raised: BTreeMap::new() }
    }

    pub(super) fn observe(&mut self, simulation: &Simulation) {
        let new =
            open_incidents(simulation).into_iter().filter(|it| !self.earlier.contains(&it.id));
        self.raised.extend(new.map(|it| (it.id, it)));
    }

    /// Checks `expect.incidents`. Without that key, the step must not have raised any.
    pub(super) fn check(self, simulation: &Simulation, step: &Spanned<Step>) -> Result<(), Fault> {
        let mut incidents = self.raised;
        let Some(expected) = &step.get_ref().expect.incidents else {
            let Some(first) = incidents.values().next() else { return Ok(()) };
            return Err(Fault::at(
                step,
                format!("unexpected incident {}", describe_incident(first)),
            ));
        };
        incidents.extend(open_incidents(simulation).into_iter().map(|it| (it.id, it)));
        let found = incidents.values().map(|it| Found {
            name: &it.name,
            code: &it.error.code,
            description: describe_incident(it),
        });
        compare(expected, "incident", found.collect())
    }
}

/// Checks `expect.waiting`.
pub(super) fn check_waiting(simulation: &Simulation, expect: &Expect) -> Result<(), Fault> {
    let Some(expected) = &expect.waiting else { return Ok(()) };
    let waiting = read_all(simulation, |machine, cursor| {
        simulation.registry.waiting_work(machine, usize::MAX, cursor)
    });
    let found = waiting.iter().map(|it| Found {
        name: &it.name,
        code: it.reason.as_str(),
        description: describe_waiting(it),
    });
    compare(expected, "waiting work", found.collect())
}

/// Applies a remedy to the oldest incident of the instance `id` whose work is called `name`.
pub(super) fn repair(
    simulation: &mut Simulation,
    id: &str,
    name: &str,
    remedy: Remedy,
) -> Result<(), TaskError> {
    let error = |code: &str, message| TaskError { code: code.to_owned(), message, stack: None };
    let machine = simulation.machine.clone();
    let is_meant = |it: &Incident| it.machine == machine && it.instance == id && it.name == name;
    let Some(incident) = open_incidents(simulation).into_iter().find(is_meant) else {
        return Err(error(
            "incident_not_found",
            format!("{machine}/{id} has no incident of {name:?}"),
        ));
    };
    let command = Command::Repair(Box::new(RepairCommand {
        machine,
        remedy,
        ids: vec![incident.id],
        filter: IncidentFilter::default(),
        dry_run: false,
        cursor: None,
    }));
    #[expect(clippy::wildcard_enum_match_arm, reason = "the command has no other replies")]
    match simulation.apply(command, None) {
        Reply::Repaired(step) => {
            Repaired::from(step).failed.pop().map_or(Ok(()), |it| Err(it.error))
        }
        Reply::Rejected(rejected) => {
            let rejection = simulation.registry.describe(rejected);
            Err(error(rejection.code.as_str(), rejection.detail))
        }
        other => unreachable!("{other:?} in reply to a repair"),
    }
}

/// Returns the incidents of all machines. Those of each machine are sorted by age.
pub(crate) fn open_incidents(simulation: &Simulation) -> Vec<Incident> {
    read_all(simulation, |machine, cursor| {
        simulation.registry.incidents(machine, &IncidentFilter::default(), usize::MAX, cursor)
    })
}

fn read_all<P: Page<Next = String>>(
    simulation: &Simulation,
    read_page: impl Fn(&str, Option<&str>) -> Result<P, QueryError>,
) -> Vec<P::Item> {
    let mut all = Vec::new();
    for counts in simulation.registry.blocked_counts() {
        let mut cursor = None;
        loop {
            let mut page = read_page(&counts.machine, cursor.as_deref())
                .expect("a simulation keeps its machines in memory");
            let (items, next) = page.parts();
            all.append(items);
            cursor = next.take();
            if cursor.is_none() {
                break;
            }
        }
    }
    all
}

/// An incident with its code, or waiting work with its reason.
struct Found<'a> {
    name: &'a str,
    code: &'a str,
    description: String,
}

fn compare(
    expected: &Spanned<BTreeMap<String, Codes>>,
    what: &str,
    mut left: Vec<Found<'_>>,
) -> Result<(), Fault> {
    for (name, codes) in expected.get_ref() {
        for code in codes.as_slice() {
            let Some(index) = left.iter().position(|it| it.name == name && it.code == code) else {
                let others: Vec<_> = left.iter().map(|it| it.description.as_str()).collect();
                let found = format!("[{}]", others.join("; "));
                return Err(mismatch(expected, what, format!("{name}: {code}"), found));
            };
            left.remove(index);
        }
    }
    left.first().map_or(Ok(()), |it| Err(mismatch(expected, "no other", what, &it.description)))
}
