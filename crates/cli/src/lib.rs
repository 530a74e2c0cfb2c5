//! quorate-cli: the code of the program `quorate`. It parses the command line, runs one command and returns its exit code.
//!
//! This crate knows nothing of consensus or of the meaning of a machine definition. It leaves both to the crates `client`, `server` and `machine`.
//!
//! Reading order: `args` (every command and flag), this file (calls the function for each command), `commands`, `import`.

mod advice;
mod args;
mod commands;
mod context;
mod dev;
mod failure;
mod import;
mod output;
mod pages;
mod stderr;
mod table;
mod target;
mod waiting;

use std::io::Write;
use std::pin::Pin;
use std::process::ExitCode;

use clap::FromArgMatches;
use clap_complete::Shell;
use quorate_api::cluster::AddMember;
use quorate_api::meaning::Exit;
use quorate_client::ListQuery;

use crate::args::{
    Arguments, BackupCommand, ClusterCommand, Command, Common, CompletionShell, ConfigCommand, DebugCommand,
    LogCommand, command_line,
};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::Output;
use crate::stderr::note;

/// Parses the command line, runs the command, and returns its exit code.
pub fn run_program() -> ExitCode {
    let parsed = command_line().try_get_matches().and_then(|found| Arguments::from_arg_matches(&found));
    let Arguments { common, command } = match parsed {
        Ok(arguments) => arguments,
        Err(error) if error.use_stderr() => {
            // Do not let `clap` print the error: the message quotes the user's arguments, which may contain terminal escape sequences. The code below
            // escapes them before it prints the message.
            let text =
                error.render().to_string().replace("invalid digit found in string", "write a whole number");
            match text.trim_end().strip_prefix("error: ") {
                Some(what) => Failure::usage(what).tell(),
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
            let run: Pin<Box<dyn Future<Output = _>>> = Box::pin(run(&common, command));
            runtime.block_on(run)
        }
        Err(error) => Err(Failure::new(Exit::Error, format!("cannot start threads: {error}"))),
    };
    let exit = ran.unwrap_or_else(|failure| {
        failure.tell();
        failure.exit
    });
    ExitCode::from(exit.code())
}

/// Runs the command. A client is created only for commands that need a cluster, so the others work even if `QUORATE_ENDPOINTS` is invalid.
async fn run(common: &Common, command: Command) -> Result<Exit, Failure> {
    let output = &mut Output::new(common.output);
    let context = || Context::new(common);
    match command {
        Command::Dev(arguments) => dev::dev(output, &arguments).await,
        Command::Server(arguments) => commands::server::server(common, &arguments).await,
        Command::Cert(command) => commands::cert::cert(output, command),
        Command::Token(command) => commands::token::token(&mut context()?, command).await,
        Command::Key(command) => commands::key::key(&mut context()?, command).await,
        Command::Apply { files } => commands::machines::apply(&mut context()?, &files).await,
        Command::Machines { limit } => commands::machines::machines(&mut context()?, limit).await,
        Command::Machine { machine, version } => {
            commands::machines::machine(&mut context()?, &machine, version).await
        }
        Command::Check(arguments) => commands::machines::check(output, arguments),
        Command::Create { target, context: given, repetition } => {
            commands::instances::create(&mut context()?, &target, given.as_deref(), &repetition).await
        }
        Command::Propose(arguments) => commands::propose::propose(&mut context()?, arguments).await,
        Command::Get { target } => commands::instances::get(&mut context()?, &target).await,
        Command::List { machine, state, older_than, condition, limit } => {
            let query = ListQuery { state, older_than, condition, ..ListQuery::default() };
            commands::instances::list(&mut context()?, &machine, query, limit).await
        }
        Command::Watch { target, state, from } => {
            commands::feed::watch(&mut context()?, target.as_deref(), state, from).await
        }
        Command::Webhooks(command) => commands::feed::webhooks(&mut context()?, command).await,
        Command::Take(arguments) => commands::take::take(&mut context()?, arguments).await,
        Command::Transact(arguments) => commands::take::transact(&mut context()?, arguments).await,
        Command::Delete(arguments) => commands::take::delete(&mut context()?, arguments).await,
        Command::Migrate { machine, dry_run } => {
            commands::migrate::migrate(&mut context()?, &machine, dry_run).await
        }
        Command::Diagram { source, format } => {
            commands::machines::diagram(common, output, &source, format).await
        }
        Command::Count { machine } => commands::instances::count(&mut context()?, &machine).await,
        Command::History { target, from, limit, verify } => {
            commands::instances::history(&mut context()?, &target, from, limit, verify).await
        }
        Command::Import(arguments) => import::import(&mut context()?, common, arguments).await,
        Command::Top(arguments) => commands::top::top(output, common, &arguments).await,
        Command::Why => commands::why::why(output, common).await,
        Command::Cluster(command) => cluster(&mut context()?, command).await,
        Command::Backup(BackupCommand::Create { file, overwrite }) => {
            commands::backup::create(&mut context()?, common, file, overwrite).await
        }
        Command::Backup(BackupCommand::Verify { file }) => commands::backup::verify(output, &file),
        Command::Backup(BackupCommand::Restore { file, data_dir, id }) => {
            commands::backup::restore(output, &file, &data_dir, id)
        }
        Command::Log(LogCommand::Inspect { dir, entries }) => {
            commands::log::inspect_log(output, &dir, entries)
        }
        Command::Recover(arguments) => commands::recover::recover(output, &arguments),
        Command::Config(ConfigCommand::Dump(arguments)) => commands::server::dump(output, common, &arguments),
        Command::Debug(DebugCommand::Zip { file }) => commands::debug::zip(output, common, file).await,
        Command::Completions { shell } => completions(shell),
    }
}

async fn cluster(context: &mut Context, command: ClusterCommand) -> Result<Exit, Failure> {
    match command {
        ClusterCommand::Status => commands::cluster::status(context).await,
        ClusterCommand::Add { peer, id, learner, replaces } => {
            let (max_feature_level, max_engine_level) = (None, None);
            let add = AddMember { id, peer, voter: !learner, replaces, max_feature_level, max_engine_level };
            commands::cluster::add(context, &add).await
        }
        ClusterCommand::Promote { node } => commands::cluster::promote(context, node).await,
        ClusterCommand::Remove { node } => commands::cluster::remove(context, node).await,
        ClusterCommand::Transfer { node } => commands::cluster::transfer(context, node).await,
    }
}

/// Prints a completion script.
fn completions(shell: CompletionShell) -> Result<Exit, Failure> {
    let shell = match shell {
        CompletionShell::Bash => Shell::Bash,
        CompletionShell::Zsh => Shell::Zsh,
        CompletionShell::Fish => Shell::Fish,
    };
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command_line(), "quorate", &mut script);
    match std::io::stdout().write_all(&script) {
        Ok(()) => Ok(Exit::Ok),
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(Exit::Ok),
        Err(error) => Err(Failure::new(Exit::Error, format!("cannot write to stdout: {error}"))),
    }
}
