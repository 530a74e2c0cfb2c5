//! `quorate check --run`: plays the steps of a scenario, and prints what each has changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::instance::Instance;
use quorate_api::status_codes::Exit;
use quorate_api::stream::StreamRecord;
use quorate_api::task::Task;
use quorate_machine::Definition;
use quorate_machine::simulation::{Action, Played, START_MS, Simulation, describe_tasks};
use serde::Serialize;
use serde_json::{Map, Value};
use toml::Spanned;

use super::diagnostic;
use super::file::{Fault, Step, parse_steps};
use super::run::Player;
use crate::commands::incident::describe::describe_incident;
use crate::commands::stream::describe_content;
use crate::error::CliError;
use crate::output::stderr::{note, warn};
use crate::output::{Output, OutputFormat, number};

/// Beyond this many rows, timers get none. They can start each other for as long as a step lasts.
const MAX_ROWS: usize = 1_000;

/// A step, and its instance after it. `state` is `None` if the instance does not exist.
#[derive(Serialize)]
struct Row {
    step: String,
    /// `MACHINE/ID`
    instance: String,
    outcome: String,
    state: Option<String>,
    revision: Option<u64>,
    context: Option<Map<String, Value>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tasks: Vec<Task>,
    /// The new records of each stream.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    appended: BTreeMap<String, Vec<StreamRecord>>,
}

#[derive(Default)]
struct Trace {
    rows: Vec<Row>,
    omitted_rows: u64,
    /// The first rejection of a step without `expect`.
    rejection: Option<String>,
    /// The ids of the incidents that an `expect.incidents` has listed.
    expected_incidents: Vec<u64>,
}

/// Plays `steps`, the value of `--run`, on the first of `definitions`.
///
/// Unlike a scenario, it continues after a rejection or an incident in a step without `expect`. It
/// then fails at the end, unless the incident has been repaired.
pub(crate) fn run(
    output: &mut Output,
    definitions: &[Arc<Definition>],
    steps: &str,
) -> Result<Exit, CliError> {
    let has_brackets = steps.trim_start().starts_with('[');
    let text = if has_brackets { steps.trim().to_owned() } else { format!("[{steps}\n]") };
    let show = |fault| note(&diagnostic(fault, "", &text).render("--run", &text));
    let steps = parse_steps(&text).map_err(|fault| {
        show(fault);
        CliError::usage("--run is not a valid list of steps")
            .hint(r#"for example: --run '{ event = "pay", data.cents = 5 }, { skip = "30m" }'"#)
    })?;
    let mut player = Player::new(definitions, START_MS);
    let mut trace = Trace::default();
    let played = steps.iter().try_for_each(|step| trace.play(&mut player, step));
    trace.print(output, definitions)?;
    if let Err(fault) = played {
        show(fault);
        return Ok(Exit::Error);
    }
    let incidents = player.simulation.open_incidents();
    let incident = incidents.iter().find(|it| !trace.expected_incidents.contains(&it.id));
    match incident.map(|it| format!("incident {}", describe_incident(it))).or(trace.rejection) {
        Some(reason) => Err(CliError::new(Exit::Rejected, reason)),
        None => Ok(Exit::Ok),
    }
}

impl Trace {
    fn play(&mut self, player: &mut Player<'_>, spanned: &Spanned<Step>) -> Result<(), Fault> {
        let step = spanned.get_ref();
        player.select(spanned)?;
        let mut before = player.simulation.instance(&step.play.id);
        let played = player.play(spanned, step.expect.as_ref(), &mut |simulation, played| {
            self.observe(simulation, step, played, &mut before);
            Ok(())
        })?;
        if matches!(step.play.action, Action::Look) {
            self.observe(&player.simulation, step, Some(&played), &mut before);
        }
        match (&step.expect, played) {
            (None, Played::Rejected { code, detail }) => {
                self.rejection.get_or_insert_with(|| format!("{code}: {detail}"));
            }
            (Some(expect), _) if expect.expects_incidents() => {
                let open = player.simulation.open_incidents();
                self.expected_incidents = open.iter().map(|it| it.id).collect();
            }
            _ => {}
        }
        Ok(())
    }

    /// Adds a row for an action, or for a wake entry that has changed the instance since `latest`.
    fn observe(
        &mut self,
        simulation: &Simulation,
        step: &Step,
        played: Option<&Played>,
        latest: &mut Option<Instance>,
    ) {
        let id = &step.play.id;
        let before = std::mem::replace(latest, simulation.instance(id));
        let deadline_ms = before.as_ref().and_then(|instance| instance.deadline_ms);
        let outcome = match played {
            Some(Played::Done) => "done".to_owned(),
            Some(Played::Ignored) => "ignored".to_owned(),
            Some(Played::Deferred) => "deferred".to_owned(),
            Some(Played::Worked { result, .. }) => (*result).to_owned(),
            Some(Played::Rejected { code, .. }) => format!("rejected: {code}"),
            None if deadline_ms.is_some_and(|it| it <= simulation.now_ms) => "timed out".to_owned(),
            None if before != *latest => "waited".to_owned(),
            None => return,
        };
        if played.is_none() && self.rows.len() >= MAX_ROWS {
            self.omitted_rows += 1;
            return;
        }
        let extents = before.map(|instance| instance.streams).unwrap_or_default();
        let mut appended =
            simulation.streams(id, |name| extents.get(name).map_or(0, |it| it.next_offset));
        appended.retain(|_, records| !records.is_empty());
        self.rows.push(Row {
            step: step.label.clone(),
            instance: format!("{}/{id}", simulation.machine),
            outcome,
            state: latest.as_ref().map(|it| it.state.clone()),
            revision: latest.as_ref().map(|it| it.revision),
            context: latest.as_ref().map(|it| it.context.clone()),
            tasks: simulation.open_tasks(id),
            appended,
        });
    }

    fn print(&self, output: &mut Output, definitions: &[Arc<Definition>]) -> Result<(), CliError> {
        let rows = &self.rows;
        if self.omitted_rows > 0 {
            warn(&format!("another {} timers fired, but are not shown", number(self.omitted_rows)));
        }
        match output.format {
            OutputFormat::Json => output.value(rows),
            OutputFormat::Jsonl => rows.iter().try_for_each(|row| output.value(row)),
            OutputFormat::Table => {
                let columns = [
                    Some("STEP"),
                    rows.iter().any(|row| row.instance != rows[0].instance).then_some("INSTANCE"),
                    Some("OUTCOME"),
                    Some("STATE"),
                    Some("REVISION"),
                    definitions.iter().any(|it| !it.tasks().is_empty()).then_some("TASKS"),
                    Some("CONTEXT"),
                    rows.iter().any(|row| !row.appended.is_empty()).then_some("APPENDED"),
                ];
                let shown_cells = |row: &Row| {
                    let cells = row.cells().into_iter().zip(columns);
                    cells.filter(|(_, column)| column.is_some()).map(|(cell, _)| cell).collect()
                };
                let header: Vec<_> = columns.into_iter().flatten().collect();
                output.table(&header, rows.iter().map(shown_cells).collect())
            }
        }
    }
}

impl Row {
    fn cells(&self) -> [String; 8] {
        let appended = self.appended.iter().map(|(stream, records)| {
            let contents: Vec<_> = records.iter().map(describe_content).collect();
            format!("{stream}: {}", contents.join(", "))
        });
        [
            self.step.clone(),
            self.instance.clone(),
            self.outcome.clone(),
            self.state.clone().unwrap_or_else(|| "(no instance)".to_owned()),
            self.revision.map(|revision| revision.to_string()).unwrap_or_default(),
            describe_tasks(&self.tasks),
            self.context.clone().map(|it| Value::Object(it).to_string()).unwrap_or_default(),
            appended.collect::<Vec<_>>().join("; "),
        ]
    }
}
