//! `quorate task`: inspects and controls tasks, and runs them.
//!
//! `show` prints single tasks, and `queue` has the commands for all tasks of one name. `worker` is
//! `quorate task run`, which handles each task with a `program` in a `process`, or with a `post`.

mod post;
mod process;
mod program;
mod queue;
mod retry;
pub(crate) mod show;
mod stdout;
mod worker;

use std::str::FromStr;

use quorate_api::status_codes::Exit;

use crate::context::Context;
use crate::error::CliError;
use crate::options::GlobalArgs;

#[derive(clap::Subcommand, Debug)]
pub(crate) enum TaskCommand {
    /// Run a program or call a URL for each task, as a worker
    Run(worker::RunArgs),
    /// Count the open tasks by name and status, and show their limits
    Queues {
        /// Only show this machine
        machine: Option<String>,
    },
    /// List the workers that the cluster has heard from recently
    Workers {
        /// Only show this machine
        machine: Option<String>,
    },
    /// List open tasks
    List(show::ListArgs),
    /// Show an open task with its input, attempts and last error
    Get(show::GetArgs),
    /// Immediately retry tasks that are in backoff
    Retry(retry::RetryArgs),
    /// Stop starting tasks; those that are running can finish
    Pause(queue::PauseArgs),
    /// Start tasks again after a pause or a restore
    Resume(queue::PauseArgs),
    /// Override the limits of a task's definition, replacing earlier overrides
    Limit(queue::LimitArgs),
}

pub(crate) async fn run(global: &GlobalArgs, command: TaskCommand) -> Result<Exit, CliError> {
    let context = || Context::new(global);
    match command {
        TaskCommand::Run(args) => worker::run(global, args).await,
        TaskCommand::Queues { machine } => queue::list(&mut context()?, machine.as_deref()).await,
        TaskCommand::Workers { machine } => {
            queue::workers(&mut context()?, machine.as_deref()).await
        }
        TaskCommand::List(args) => show::list(&mut context()?, args).await,
        TaskCommand::Get(args) => show::get(&mut context()?, args).await,
        TaskCommand::Retry(args) => retry::run(&mut context()?, args).await,
        TaskCommand::Pause(args) => queue::set_paused(&mut context()?, args, true).await,
        TaskCommand::Resume(args) => queue::set_paused(&mut context()?, args, false).await,
        TaskCommand::Limit(args) => queue::limit(&mut context()?, args).await,
    }
}

/// The argument `MACHINE[/TASK]`: the tasks of a machine, or only those with one name.
#[derive(Clone, Debug)]
struct TaskTarget {
    machine: String,
    task: Option<String>,
}

impl TaskTarget {
    fn includes(&self, task: &str) -> bool {
        self.task.as_deref().is_none_or(|only| only == task)
    }

    /// The name of the task, for the commands that need one.
    fn require_task(&self) -> Result<&str, CliError> {
        let machine = &self.machine;
        self.task.as_deref().ok_or_else(|| {
            CliError::usage(format!("missing task name in `{machine}`"))
                .hint(format!("use MACHINE/TASK; `quorate task queues {machine}` shows the names"))
        })
    }
}

impl FromStr for TaskTarget {
    type Err = String;

    fn from_str(text: &str) -> Result<TaskTarget, String> {
        let (machine, task) = match text.split_once('/') {
            Some((_, "")) => return Err("the task name is empty".to_owned()),
            Some((machine, task)) => (machine, Some(task.to_owned())),
            None => (text, None),
        };
        quorate_machine::check_name(machine).map_err(|reason| reason.to_string())?;
        Ok(TaskTarget { machine: machine.to_owned(), task })
    }
}
