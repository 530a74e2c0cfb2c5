//! The `quorate` binary: parses the command line, runs one command and returns its exit code.
//!
//! `commands` has the command tree, with one module per command. `codegen`, `dev`, `import`,
//! `export` and `scenario` (`quorate test`) are the large commands. `output` prints results,
//! `error` and `hints` report errors, and `options` has the global flags. Consensus and the
//! semantics of definitions live in other crates.

mod codegen;
mod commands;
mod config_file;
mod context;
mod dev;
mod error;
mod export;
mod filter;
mod hints;
mod import;
mod integrations;
mod job;
mod logins;
mod named_contexts;
mod options;
mod output;
mod scenario;
mod signals;
mod status;
mod target;
mod time;
mod webhook;

use std::pin::Pin;
use std::process::ExitCode;

use clap::{FromArgMatches, Parser};
use quorate_api::status_codes::Exit;

use crate::commands::{Cli, command_line};
use crate::error::CliError;
use crate::output::stderr::note;

/// Returns the tree of commands with their help, from which the reference page is generated.
pub fn command() -> clap::Command {
    <Cli as clap::CommandFactory>::command()
}

/// Parses the command line, runs the command, and returns its exit code.
pub fn run() -> ExitCode {
    // Laying out the help takes longer than many commands, so only help and errors pay for it.
    let parsed =
        Cli::try_parse().or_else(|_| Cli::from_arg_matches(&command_line().try_get_matches()?));
    let Cli { global, command } = match parsed {
        Ok(args) => args,
        Err(error) if error.use_stderr() => {
            // The message quotes the user's arguments, which may contain terminal escape sequences,
            // so print it through `stderr`, which escapes them.
            let text = error
                .render()
                .to_string()
                .replace("invalid digit found in string", "expected an integer");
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
            // Boxing avoids compiling the future once per Tokio scheduler.
            let run: Pin<Box<dyn Future<Output = _>>> = Box::pin(commands::run(&global, command));
            runtime.block_on(run)
        }
        Err(error) => {
            Err(CliError::new(Exit::Error, format!("cannot start the async runtime: {error}")))
        }
    };
    let exit = ran.unwrap_or_else(|failure| {
        failure.report();
        failure.exit
    });
    ExitCode::from(exit.code())
}
