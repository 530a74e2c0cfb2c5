//! quorate-cli: the code of the program `quorate`. It parses the command line, runs one command and returns its exit code.
//!
//! This crate knows nothing of consensus or of the meaning of a machine definition. It leaves both to the crates `client`, `server` and `machine`.
//!
//! Reading order: `args` (every command and flag), this file (calls the function for each command), `commands`, `import`.

mod advice;
mod commands;
mod context;
mod dev;
mod error;
mod import;
mod options;
mod output;
mod signals;
mod status;
mod target;

use std::pin::Pin;
use std::process::ExitCode;

use clap::FromArgMatches;
use quorate_api::meaning::Exit;

use crate::commands::{Cli, command_line};
use crate::error::CliError;
use crate::output::stderr::note;

/// Parses the command line, runs the command, and returns its exit code.
pub fn run() -> ExitCode {
    let parsed = command_line().try_get_matches().and_then(|found| Cli::from_arg_matches(&found));
    let Cli { global, command } = match parsed {
        Ok(args) => args,
        Err(error) if error.use_stderr() => {
            // Do not let `clap` print the error: the message quotes the user's arguments, which may contain terminal escape sequences. The code below
            // escapes them before it prints the message.
            let text =
                error.render().to_string().replace("invalid digit found in string", "write a whole number");
            match text.trim_end().strip_prefix("error: ") {
                Some(what) => CliError::usage(what).report(),
                None => note(text.trim_end()),
            }
            return ExitCode::from(Exit::Usage.code());
        }
        Err(help) => help.exit(),
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let ran = match runtime {
        Ok(runtime) => {
            // Box the future, so that its code is not compiled again for each tokio scheduler. This makes a clean build 15 s faster.
            let run: Pin<Box<dyn Future<Output = _>>> = Box::pin(commands::run(&global, command));
            runtime.block_on(run)
        }
        Err(error) => Err(CliError::new(Exit::Error, format!("cannot start threads: {error}"))),
    };
    let exit = ran.unwrap_or_else(|failure| {
        failure.report();
        failure.exit
    });
    ExitCode::from(exit.code())
}
