//! The `sagas` benchmark: jobs, and sagas with and without `undo`, side by side with another build.
//! That build never gets a definition with `undo`, so it need not support it.

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Args;

use super::throughput::{JOBS, QueueArgs, run_quorate};
use super::{Workload, compare};

#[derive(Args)]
pub(crate) struct SagasArgs {
    /// The `quorate` binary to compare with [default: the measured one]
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) queue: QueueArgs,
}

/// The `clients` benchmark runs this saga too.
pub(crate) const SAGA: &str = r#"
format = 1
machine = "saga"
version = 1
initial = "Step1"

[states]
Step1.invoke = { task = "step_1", onDone = "Step2" }
Step2.invoke = { task = "step_2", onDone = "Step3" }
Step3.invoke = { task = "step_3", onDone = "Step4" }
Step4.invoke = { task = "step_4", onDone = "Step5" }
Step5.invoke = { task = "step_5", onDone = "Done" }
Done.type = "final"
"#;

/// No step fails, so this measures the cost of the undo log and of its commit.
const SAGA_WITH_UNDO: &str = r#"
format = 1
machine = "saga"
version = 1
initial = "Step1"

[states]
Step1.invoke = { task = "step_1", undo = "undo_1", onDone = "Step2", onError = "Undoing" }
Step2.invoke = { task = "step_2", undo = "undo_2", onDone = "Step3", onError = "Undoing" }
Step3.invoke = { task = "step_3", undo = "undo_3", onDone = "Step4", onError = "Undoing" }
Step4.invoke = { task = "step_4", undo = "undo_4", onDone = "Step5", onError = "Undoing" }
Step5.invoke = { task = "step_5", undo = "undo_5", onDone = "Done", onError = "Undoing" }
Undoing = { compensate = true, onDone = "Failed" }
Done = { type = "final", commit = true }
Failed.type = "final"
"#;

const SAGAS: Workload = Workload {
    machine: "saga",
    definition: SAGA,
    tasks: &["step_1", "step_2", "step_3", "step_4", "step_5"],
    key: None,
    context: || "{}".to_owned(),
};

pub(crate) fn measure(args: &SagasArgs, dir: &Path) -> Result<()> {
    let SagasArgs { baseline, queue } = args;
    let binary = queue.cluster.binary()?;
    let baseline = baseline.as_ref().unwrap_or(&binary);
    let with_undo = Workload { definition: SAGA_WITH_UNDO, ..SAGAS };
    println!("{} against {}; instances per second", binary.display(), baseline.display());
    for &batch in &queue.batches {
        for (name, ours, theirs) in [
            ("jobs", JOBS, JOBS),
            ("sagas", SAGAS, SAGAS),
            ("sagas with undo against sagas without", with_undo, SAGAS),
        ] {
            let ours = |dir: &Path| run_quorate(queue, &binary, ours, batch, dir);
            let theirs = |dir: &Path| run_quorate(queue, baseline, theirs, batch, dir);
            compare(&format!("{batch} per call, {name}"), queue.rounds, dir, [&ours, &theirs])?;
        }
    }
    Ok(())
}
