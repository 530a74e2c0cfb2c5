//! Runs a seed on one registry. Without Raft, disks and a network, that takes a fraction of a
//! second.

use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_api::definition::HOUSEKEEPING;
use quorate_machine::Command;
use quorate_replica::state_machine::{Context, StateMachine};
use quorate_sim::check::Violation;
use quorate_sim::rng::Rng;
use quorate_sim::world::format;

use crate::abstentions::Abstentions;
use crate::checked::Checked;
use crate::commands::{Clients, Intent, PRINCIPALS, Subject};
use crate::coverage::Coverage;
use crate::definitions::MACHINES;
use crate::pick;
use crate::setup::{Scope, Setup};

/// The log time at which a run starts, in milliseconds since the Unix epoch.
const START_MS: u64 = 1_800_000_000_000;

/// The most that one command or wake entry may cost.
const MAX_COST: Cost = Cost { peak_bytes: 64 << 20, allocated_bytes: 512 << 20 };

/// What one command or wake entry has cost. Allocations stand for the work, because unlike time
/// they do not depend on the host, and unlike the registry's own meter they cannot be forgotten.
#[derive(Copy, Clone, Default, Debug)]
pub struct Cost {
    /// By how much the heap has grown at its peak.
    pub peak_bytes: u64,
    /// The size of all allocations, including those that were freed.
    pub allocated_bytes: u64,
}

/// Runs some work and measures it. The program provides this, because it chooses the allocator.
pub type Measure = fn(&mut dyn FnMut()) -> Cost;

#[derive(Clone, Debug)]
pub(crate) enum Action {
    Command(Intent),
    /// A command that shares the entry of the previous one, unless that entry is full.
    GroupedCommand(Intent),
    /// A wake entry, if the registry has asked for one.
    Wake,
    Checkpoint,
    Restart,
    Restore,
    /// What a node does when an operator names an entry whose background work panics.
    Suspend(&'static str),
    Audit,
    /// Ends all suspensions and loops, and applies wake entries until the registry is at rest.
    Settle,
    /// Removes the quota, and settles.
    Recover,
    DeleteEverything,
}

#[derive(Clone, Debug)]
pub(crate) struct Step {
    time_ms: u64,
    pub(crate) action: Action,
}

/// A run that has broken a rule, with all that it takes to repeat it.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The rule, and the evidence.
    pub violation: Violation,
    pub(crate) setup: Setup,
    pub(crate) steps: Vec<Step>,
}

impl Failure {
    /// Names the fault without the details of this run, which follow the first colon of the
    /// evidence. The message of a panic has no such details.
    pub fn signature(&self) -> String {
        let Violation { rule, what, .. } = &self.violation;
        let end = if *rule == NO_PANIC { '\n' } else { ':' };
        format!("{rule}: {}", what.split(end).next().unwrap_or_default())
    }

    /// Describes the step that has failed.
    pub fn last_step(&self) -> String {
        self.steps.last().map(describe).unwrap_or_default()
    }
}

const NO_PANIC: &str = "the registry does not panic";

/// Runs seeds, and sums up what they have done.
#[derive(Debug)]
pub struct Runner {
    /// What the runs have covered.
    pub coverage: Coverage,
    /// How often their checks could not decide.
    pub abstentions: Abstentions,
    /// The highest costs of any command or wake entry.
    pub max_cost: Cost,
    measure: Measure,
    /// If set, it gets a description of each step.
    pub(crate) transcript: Option<Vec<String>>,
}

/// The state of one run.
struct Run<'a> {
    setup: &'a Setup,
    checked: Checked,
    clients: Clients,
    /// Whether the last step was a command, whose entry another one can share.
    is_entry_open: bool,
}

impl Run<'_> {
    fn new(setup: &Setup, measure: Measure) -> Run<'_> {
        Run {
            setup,
            checked: Checked::for_setup(setup, Some(measure)),
            clients: Clients::default(),
            is_entry_open: false,
        }
    }

    /// Machines can breed or loop without end. Further commands would only take time.
    fn has_run_away(&self) -> bool {
        let registry = &self.checked.registry;
        let (max_instances, max_bytes) =
            if self.setup.scope == Scope::Large { (200, 200 << 20) } else { (50, 1 << 20) };
        registry.instances() > max_instances
            || registry.queued_jobs().iter().any(|(_, len)| *len > 2 * max_instances)
            || registry.activity().transitions > 2_000
            || registry.storage_usage().used_bytes > max_bytes
    }
}

impl Runner {
    /// Creates a runner that has run nothing yet.
    pub fn new(measure: Measure) -> Runner {
        Runner {
            coverage: Coverage::default(),
            abstentions: Abstentions::default(),
            max_cost: Cost::default(),
            measure,
            transcript: None,
        }
    }

    /// Draws the steps of `seed`, and runs them on its `setup`.
    ///
    /// # Errors
    ///
    /// Fails at the first step that panics or breaks a rule.
    pub fn run(&mut self, seed: u64, setup: Setup) -> Result<(), Box<Failure>> {
        let rng = &mut Rng::stream(seed, "steps");
        let len = pick(
            rng,
            match (setup.scope, setup.team) {
                (Scope::Steady | Scope::Small, None) => &[1_000, 4_000],
                // Edits take longer than many commands.
                (Scope::Steady | Scope::Small, Some(_)) => &[500, 1_000],
                (Scope::Large, _) => &[200, 400],
            },
        );
        // If wake entries are rare, they are late, and commands meet unfinished background work.
        let wakes_per_mille = pick(rng, &[50, 200, 400]);
        let mean_pause_ms = pick(rng, &[3, 20, 100]);

        let mut run = Run::new(&setup, self.measure);
        let mut steps = Vec::new();
        let mut time_ms = START_MS;
        let result = catch_panic(|| {
            let mut take = |run: &mut Run<'_>, step: Step| {
                steps.push(step.clone());
                self.take(run, &step)
            };
            for _ in 0..len {
                let pause_ms = if rng.chance(2) { 60_000 } else { mean_pause_ms };
                time_ms += rng.exponential(pause_ms);
                let action = if rng.chance(wakes_per_mille) {
                    Action::Wake
                } else {
                    draw_action(&mut run, rng)
                };
                if matches!(action, Action::Restore) {
                    time_ms -= pick(rng, &[0, 1_000, 3_600_000]);
                }
                take(&mut run, Step { time_ms, action })?;
                time_ms = time_ms.max(run.checked.last.timestamp_ms);
                if run.has_run_away() {
                    break;
                }
            }
            take(&mut run, Step { time_ms, action: Action::Audit })?;
            if setup.scope != Scope::Large {
                take(&mut run, Step { time_ms, action: Action::Recover })?;
                take(&mut run, Step { time_ms, action: Action::Audit })?;
            }
            take(&mut run, Step { time_ms, action: Action::DeleteEverything })
        });
        result.map_err(|violation| Box::new(Failure { violation, setup, steps }))
    }

    /// Takes the given steps, and returns their failure, if they have one.
    pub(crate) fn replay(&mut self, setup: Setup, mut steps: Vec<Step>) -> Option<Failure> {
        let mut run = Run::new(&setup, self.measure);
        let (last, violation) = steps.iter().enumerate().find_map(|(number, step)| {
            Some((number, catch_panic(|| self.take(&mut run, step)).err()?))
        })?;
        steps.truncate(last + 1);
        Some(Failure { violation, setup, steps })
    }

    fn take(&mut self, run: &mut Run<'_>, step: &Step) -> Result<(), Violation> {
        let is_entry_open = std::mem::take(&mut run.is_entry_open);
        let checked = &mut run.checked;
        // Only a restore sets log time back, even if shrinking has removed that.
        let time_ms = step.time_ms.max(checked.last.timestamp_ms);
        self.note(|| describe(step));
        match &step.action {
            Action::GroupedCommand(intent)
                if is_entry_open && !checked.registry.is_entry_full() =>
            {
                let entry = checked.last.clone();
                self.send(run, entry, intent)?;
            }
            Action::Command(intent) | Action::GroupedCommand(intent) => {
                let actor =
                    pick(&mut Rng::stream(intent.seed, "actor"), &[None, Some(PRINCIPALS[0])]);
                let entry = checked.next_entry(time_ms).with_actor(actor.map(str::to_owned));
                self.send(run, entry, intent)?;
            }
            Action::Wake => {
                if checked.registry.wake_at_ms().is_some_and(|at_ms| at_ms <= time_ms) {
                    checked.wake(checked.next_entry(time_ms))?;
                    self.check_cost(checked.last_cost)?;
                }
            }
            Action::Checkpoint => checked.checkpoint(),
            Action::Restart => checked.restart()?,
            Action::Restore => {
                checked.restore();
                checked.pause_at(step.time_ms)?;
            }
            Action::Suspend(work) => checked.suspend(work),
            Action::Audit => checked.audit()?,
            Action::Settle => checked.settle(time_ms)?,
            Action::Recover => checked.recover()?,
            Action::DeleteEverything => {
                self.abstentions.add_run(&checked.tally().0);
                checked.ledger.iter().for_each(|ledger| self.coverage.count_ledger(ledger));
                checked.delete_everything()?;
            }
        }
        Ok(())
    }

    fn send(
        &mut self,
        run: &mut Run<'_>,
        entry: Context,
        intent: &Intent,
    ) -> Result<(), Violation> {
        let view = &run.checked.registry;
        let subject = Subject::read(view, intent.machine, &intent.id);
        let command = run.clients.command(run.setup, view, entry.timestamp_ms, intent, &subject);
        self.coverage.count_command(intent.kind, view, &subject, entry.timestamp_ms);
        let editor = &run.clients.editor;
        if let Command::Define(define) = &command {
            if !editor.edits.is_empty() {
                self.note(|| editor.describe(define));
            }
        } else {
            self.note(|| format!("    {:.600}", format!("{command:?}")));
        }
        let reply = run.checked.apply(entry, &command)?;
        self.check_cost(run.checked.last_cost)?;
        self.note(|| format!("    -> {:.300}", format!("{reply:?}")));
        self.coverage.count_reply(intent.kind, &reply, &editor.edits);
        run.clients.on_reply(command, reply);
        run.is_entry_open = true;
        Ok(())
    }

    /// Checks what one command or wake entry has cost.
    fn check_cost(&mut self, cost: Cost) -> Result<(), Violation> {
        self.max_cost.peak_bytes = self.max_cost.peak_bytes.max(cost.peak_bytes);
        self.max_cost.allocated_bytes = self.max_cost.allocated_bytes.max(cost.allocated_bytes);
        if cost.peak_bytes > MAX_COST.peak_bytes || cost.allocated_bytes > MAX_COST.allocated_bytes
        {
            let rule = "the work and memory of one entry are bounded";
            return Err(Violation::safety(rule, format!("too expensive: {cost:?}")));
        }
        Ok(())
    }

    fn note(&mut self, line: impl FnOnce() -> String) {
        if let Some(transcript) = &mut self.transcript {
            transcript.push(line());
        }
    }
}

fn draw_action(run: &mut Run<'_>, rng: &mut Rng) -> Action {
    match rng.below(4_000) {
        0 => Action::Restore,
        1..3 => Action::Restart,
        3..20 => Action::Audit,
        20..60 => Action::Checkpoint,
        60..70 => Action::Suspend(pick(rng, &MACHINES)),
        70..72 => Action::Suspend(HOUSEKEEPING),
        72..92 if run.setup.scope != Scope::Large => Action::Settle,
        _ => {
            let intent = run.clients.next_intent(run.setup, &run.checked.registry, rng);
            if rng.chance(200) { Action::GroupedCommand(intent) } else { Action::Command(intent) }
        }
    }
}

fn describe(Step { time_ms, action }: &Step) -> String {
    let elapsed_ms = time_ms.cast_signed() - START_MS.cast_signed();
    let (Action::Command(intent) | Action::GroupedCommand(intent)) = action else {
        return format!("{elapsed_ms} ms: {action:?}");
    };
    let grouped = if matches!(action, Action::GroupedCommand(_)) { ", grouped" } else { "" };
    format!("{elapsed_ms} ms: {:?} {}/{}{grouped}", intent.kind, intent.machine, intent.id)
}

fn catch_panic<T>(work: impl FnOnce() -> Result<T, Violation>) -> Result<T, Violation> {
    catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|panic| Err(Violation::safety(NO_PANIC, format::panic(panic.as_ref()))))
}
