//! What a migration does to open work. See "Migration" in `docs/reference/invocations.md`.
//!
//! The instance that migrates is `m/p`. Each migration here follows a dry run, which must change
//! nothing and predict the result.

mod fields;
mod kept;
mod refusals;
mod repairs;
mod selection;
mod undo_log;

use quorate_api::migration::{MigrationCounts, MigrationOverride};
use quorate_api::task::LeasedTask;
use quorate_machine::{BulkJob, Command, Hazard, Limits, MigrateCommand, Mismatch, Reason};
use serde_json::{Value, json};

use super::{CHILD, Machines};

/// The part of `m` that all tests and versions have.
const COMMON: &str = r#"
    context.n = { type = "int", default = 1 }
    context.x = { type = "int", default = 0 }
    context.y = { type = "int", default = 0 }
    on.bump.assign.n = "ctx.n + 1"
    states.Done.type = "final"
"#;

/// Gives the task `t` the output that the machine `child` has.
const OUTPUT: &str = "tasks.t.output.square.type = 'int'\n";

/// A chart whose state `A` has one invocation with these keys.
fn invoke(keys: &str) -> String {
    format!("states.A.invoke = {{ {keys} }}\n")
}

fn start(chart: &str) -> Machines {
    start_with(chart, Limits::default())
}

fn start_with(chart: &str, limits: Limits) -> Machines {
    let mut machines =
        Machines::with_limits(&[("child", CHILD), ("m", &format!("{COMMON}{chart}"))], limits);
    machines.create("m/p", json!({}));
    machines
}

fn plain() -> MigrateCommand {
    MigrateCommand::new("m")
}

fn mismatch(invocation: &str, cause: Mismatch) -> Hazard {
    Hazard::Mismatch { invocation: invocation.into(), cause }
}

fn restarting() -> MigrateCommand {
    MigrateCommand { restart: true, ..plain() }
}

fn inputs(tasks: &[LeasedTask]) -> Value {
    tasks.iter().map(|task| json!(task.input)).collect()
}

impl Machines {
    /// Adds the next version of `m`.
    fn revise(&mut self, chart: &str) {
        let latest = self.driver.registry.count("m").unwrap().version;
        self.define("m", latest + 1, &format!("{COMMON}{chart}"));
    }

    fn observe(&self) -> Value {
        let mut instance = json!(self.get("m/p"));
        instance["position"] = Value::Null;
        json!([instance, self.children("m/p"), self.count("child"), self.used_bytes()])
    }

    /// Carries out one step, but none of the background work that it causes.
    fn checked_step(&mut self, command: MigrateCommand) -> BulkJob {
        let before = self.observe();
        let plan = self.driver.dry_run(&Command::Migrate(command.clone()));
        assert_eq!(self.observe(), before, "the dry run has changed something");
        let done = self.driver.migrate(command);
        assert_eq!(done.groups, plan.groups);
        if done.counts.changed == 0 {
            assert_eq!(self.observe(), before, "the refusal has changed something");
        }
        done
    }

    /// Migrates `m/p`, and returns the counts that are not zero.
    fn accepts(&mut self, command: MigrateCommand) -> String {
        let done = self.checked_step(command);
        assert_eq!(done.refusal(), None);
        self.restart();
        self.wait(0);
        let MigrationCounts { kept, cancelled, started, timers } = done.groups[0].items;
        let counts =
            [(kept, "kept"), (cancelled, "cancelled"), (started, "started"), (timers, "timers")];
        let parts =
            counts.iter().filter(|it| it.0 > 0).map(|(count, name)| format!("{count} {name}"));
        parts.collect::<Vec<_>>().join(", ")
    }

    fn migrate_to(&mut self, chart: &str) -> String {
        self.revise(chart);
        self.accepts(plain())
    }

    fn hazard(&mut self, command: MigrateCommand) -> Hazard {
        match self.checked_step(command).refusal() {
            Some((_, Reason::Hazard(hazard))) => (**hazard).clone(),
            other => panic!("expected a hazard, but got {other:?}"),
        }
    }

    /// Expects that `hazard` refuses `m/p`, and that only its own flag overrides that.
    fn overrides(&mut self, hazard: &Hazard) -> String {
        let is_restart = hazard.allowed_by() == MigrationOverride::Restart;
        let flag = |restart| MigrateCommand { restart, force: !restart, ..plain() };
        assert_eq!(self.hazard(plain()), *hazard);
        assert_eq!(self.hazard(flag(!is_restart)), *hazard);
        self.accepts(flag(is_restart))
    }

    /// Completes tasks with the square of the `n` in their inputs, as `child` does.
    fn finish(&mut self, tasks: &[LeasedTask]) {
        for task in tasks {
            let n = json!(task.input)["n"].as_i64().unwrap_or_default();
            self.report("m", task, json!({ "action": "complete", "output": { "square": n * n } }));
        }
    }

    /// Completes the tasks of a queue until none is left, and returns them.
    fn work_off(&mut self, queue: &str) -> Vec<LeasedTask> {
        let mut all = Vec::new();
        loop {
            let tasks = self.poll(queue);
            if tasks.is_empty() {
                return all;
            }
            self.finish(&tasks);
            all.extend(tasks);
        }
    }
}
