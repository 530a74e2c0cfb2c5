//! Removes the steps, and the keys of the definitions, that a failure does not need.
//!
//! The steps shrink by delta debugging (Zeller and Hildebrandt, IEEE TSE 28(2), 2002).

use quorate_machine::Limits;
use serde_json::Value;

use crate::definitions::{MACHINES, Version};
use crate::run::{Failure, Measure, Runner, Step};
use crate::setup::Setup;

/// Shrinks a failure, and returns its limits, definitions, commands and replies as text.
pub fn explain(failure: Failure, measure: Measure) -> String {
    let mut shrinker = Shrinker { runner: Runner::new(measure), failure };
    // Simpler definitions can make further steps unnecessary, and the other way round.
    loop {
        let size = shrinker.size();
        shrinker.remove_steps();
        MACHINES.into_iter().for_each(|machine| shrinker.simplify_machine(machine));
        if shrinker.size() == size {
            break;
        }
    }
    shrinker.try_setup(|setup| setup.limits = Limits::default());
    shrinker.describe()
}

struct Shrinker {
    runner: Runner,
    failure: Failure,
}

impl Shrinker {
    /// The number of steps, and the length of all definitions in bytes.
    fn size(&self) -> (usize, usize) {
        let versions = self.failure.setup.machines.values().flatten();
        (self.failure.steps.len(), versions.map(|it| it.source.to_string().len()).sum())
    }

    /// Adopts a simpler run if it fails in the same way.
    fn try_run(&mut self, setup: Setup, steps: Vec<Step>) -> bool {
        let failure = self.runner.replay(setup, steps);
        let Some(same) = failure.filter(|it| it.signature() == self.failure.signature()) else {
            return false;
        };
        self.failure = same;
        true
    }

    fn try_setup(&mut self, change: impl FnOnce(&mut Setup)) -> bool {
        let mut setup = self.failure.setup.clone();
        change(&mut setup);
        self.try_run(setup, self.failure.steps.clone())
    }

    fn try_versions(&mut self, machine: &'static str, versions: Vec<Version>) -> bool {
        self.try_setup(|setup| drop(setup.machines.insert(machine, versions)))
    }

    fn remove_steps(&mut self) {
        let mut chunk_len = self.failure.steps.len() / 2;
        while chunk_len > 0 {
            let mut start = 0;
            while start < self.failure.steps.len() {
                let mut steps = self.failure.steps.clone();
                steps.drain(start..steps.len().min(start + chunk_len));
                if !self.try_run(self.failure.setup.clone(), steps) {
                    start += chunk_len;
                }
            }
            chunk_len /= 2;
        }
    }

    fn simplify_machine(&mut self, machine: &'static str) {
        let versions = self.failure.setup.machines[machine].clone();
        let needed =
            (1..versions.len()).find(|len| self.try_versions(machine, versions[..*len].to_vec()));
        (0..needed.unwrap_or(versions.len()))
            .for_each(|version| self.remove_keys(machine, version, ""));
    }

    /// Tries to remove each member of the value at `pointer` (RFC 6901), or else parts of it.
    fn remove_keys(&mut self, machine: &'static str, version: usize, pointer: &str) {
        let keys: Vec<String> = match self.failure.setup.machines[machine][version]
            .source
            .pointer(pointer)
        {
            Some(Value::Object(members)) => members.keys().cloned().collect(),
            Some(Value::Array(items)) => (0..items.len()).map(|index| index.to_string()).collect(),
            _ => return,
        };
        // Backwards, so that removing an item does not move those that are yet to be tried.
        for (index, key) in keys.iter().enumerate().rev() {
            // The ledger tells invocations apart by their names.
            if key == "name" {
                continue;
            }
            let mut versions = self.failure.setup.machines[machine].clone();
            let mut source = versions[version].source.take();
            match source.pointer_mut(pointer) {
                Some(Value::Object(members)) => drop(members.remove(key)),
                Some(Value::Array(items)) => drop(items.remove(index)),
                _ => unreachable!("only its members have changed"),
            }
            let is_removed =
                Version::compile(source, self.failure.setup.has_ledger).is_ok_and(|simpler| {
                    versions[version] = simpler;
                    self.try_versions(machine, versions)
                });
            if !is_removed {
                self.remove_keys(machine, version, &format!("{pointer}/{key}"));
            }
        }
    }

    fn describe(mut self) -> String {
        let Failure { violation, setup, steps } = self.failure.clone();
        let mut lines = Vec::new();
        lines.extend(setup.twin.map(|variant| format!("twin: {variant:?}")));
        if setup.limits != Limits::default() {
            lines.push(format!("{:?}", setup.limits));
        }
        for versions in setup.machines.values() {
            lines.extend(versions.iter().map(|version| version.source.to_string()));
        }
        self.runner.transcript = Some(lines);
        self.runner.replay(setup, steps);
        format!("{}\n{violation}", self.runner.transcript.unwrap_or_default().join("\n"))
    }
}
