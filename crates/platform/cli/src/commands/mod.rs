//! The command tree. Each command's module declares its own arguments and a `run` function; the doc
//! comments on arguments are the text of `--help`.

pub(crate) mod auth;
mod backup;
mod cluster;
mod completions;
mod context;
mod debug;
mod doctor;
pub(crate) mod incident;
mod instance;
pub(crate) mod machine;
mod man;
pub(crate) mod node;
mod storage;
pub(crate) mod stream;
mod task;
mod time_zones;
mod watch;

use clap::{CommandFactory, Parser};
use quorate_api::status_codes::Exit;

use crate::context::Context;
use crate::error::CliError;
use crate::options::GlobalArgs;
use crate::output::Output;
use crate::{codegen, dev, export, import, scenario};

const EXAMPLES: &str = "\
Examples:
  quorate dev                                   Start a local three-node cluster
  quorate create lifecycle/job-1                Create an instance of the built-in machine
  quorate propose lifecycle/job-1 start --explain";

const EXIT_CODES: &str = "\
Exit codes: 0 ok, 1 error, 2 usage, 3 rejected, 4 conflict, 5 not found, 6 unavailable, 7 outcome unknown, \
8 applied, but the response was lost, 10 timed out waiting, 11 incident";

/// The headings in `quorate --help`, each with its first command. A group runs up to the next one,
/// in the order of [`Command`], so every command is in one.
const GROUPS: &[(&str, &str)] = &[
    ("Develop", "dev"),
    ("Manage machines", "apply"),
    ("Change instances", "create"),
    ("Read instances", "get"),
    ("Connect other programs", "task"),
    ("Control access", "login"),
    ("Run a cluster", "server"),
    ("Troubleshoot", "doctor"),
    ("Set up your shell", "context"),
];

/// Replicated state machines on Raft
#[derive(Parser, Debug)]
#[command(name = "quorate", version, before_help = EXAMPLES, after_help = EXIT_CODES)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: GlobalArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Builds the parser. Commands that do not connect to a cluster hide the connection flags from
/// their help.
pub(crate) fn command_line() -> clap::Command {
    let all = Cli::command();
    let template = help_template(&all);
    let hidden = |flags: &[&str]| {
        let hidden = all.get_arguments().filter(|flag| flags.contains(&flag.get_id().as_str()));
        hidden.map(|flag| flag.clone().hide(true)).collect::<Vec<_>>()
    };
    let client_flags = hidden(&["endpoint", "use_context", "expect_cluster", "timeout"]);
    let all_flags = hidden(&["endpoint", "use_context", "expect_cluster", "timeout", "certs"]);
    let offline = [
        "dev",
        "cert",
        "init",
        "check",
        "test",
        "convert",
        "schema",
        "log",
        "recover",
        "completions",
        "man",
    ]
    .map(|name| (name, &all_flags));
    let nodes = ["server", "config"].map(|name| (name, &client_flags));
    let hide = |all: clap::Command, (name, flags): (&str, &Vec<clap::Arg>)| {
        all.mut_subcommand(name, |command| command.args(flags))
    };
    let all = offline.into_iter().chain(nodes).fold(all.clone(), hide);
    let files = ["list", "verify", "restore"].map(|name| (name, &all_flags));
    all.mut_subcommand("backup", |command| files.into_iter().fold(command, hide))
        .help_template(template)
}

/// clap has one heading for all subcommands, so it renders each group as a command of its own.
fn help_template(root: &clap::Command) -> String {
    let heading = |command: &clap::Command| {
        GROUPS.iter().find(|(_, first)| *first == command.get_name()).map(|(heading, _)| *heading)
    };
    let commands: Vec<_> = root.get_subcommands().cloned().collect();
    let mut template = "{before-help}{about}\n\n{usage-heading} {usage}\n\n".to_owned();
    for group in commands.chunk_by(|_, next| heading(next).is_none()) {
        let mut list = clap::Command::new("quorate")
            .subcommands(group)
            .subcommand_help_heading(heading(&group[0]).unwrap_or("Commands"))
            .disable_help_flag(true)
            .disable_help_subcommand(true)
            .help_template("{all-args}");
        template += &format!("{}\n", list.render_help().ansi());
    }
    let style = root.get_styles().get_header();
    format!("{template}{style}Options:{style:#}\n{{options}}{{after-help}}")
}

#[derive(clap::Subcommand, Debug)]
pub(crate) enum Command {
    /// Run a local cluster for development
    Dev(dev::DevArgs),
    /// Write a commented machine definition to start from
    Init(machine::init::InitArgs),
    /// Validate machine definitions without a cluster
    Check(machine::check::CheckArgs),
    /// Run scenario files against a definition, without a cluster
    Test(scenario::TestArgs),
    /// Print a diagram of a machine, for Mermaid or Graphviz
    Diagram(machine::diagram::DiagramArgs),
    /// Convert an XState chart to a machine definition, or back
    Convert(machine::convert::ConvertArgs),
    /// Generate types for a machine, for the Python, TypeScript or Rust client
    Codegen(codegen::CodegenArgs),
    /// Print the JSON Schema of definition files, for editors
    Schema,

    /// Upload machine definitions
    Apply(machine::apply::ApplyArgs),
    /// List, show, suspend and resume machines
    #[command(subcommand, arg_required_else_help = true)]
    Machine(machine::MachineCommand),
    /// Migrate instances to the latest version of their machine
    Migrate(machine::migrate::MigrateArgs),
    /// Show how often each transition of a machine was taken, and after how long
    Statistics(machine::statistics::StatisticsArgs),

    /// Create an instance
    Create(instance::create::CreateArgs),
    /// Propose an event or a target state to an instance, or the events in a file
    Propose(Box<instance::propose::ProposeArgs>),
    /// Apply several creations and proposals atomically
    Transact(instance::transact::TransactArgs),
    /// Delete a finished instance, or a machine that has no instances
    Delete(instance::delete::DeleteArgs),
    /// Detach a child from its parent, which treats it as failed (operators only)
    Abandon(instance::children::AbandonArgs),
    /// Propose an event to, or delete, all instances that match a filter, and manage such jobs
    #[command(subcommand, arg_required_else_help = true)]
    Bulk(instance::bulk::BulkCommand),
    /// Import instances from a CSV or JSON Lines file (resumable)
    Import(import::ImportArgs),

    /// Show an instance
    Get(instance::get::GetArgs),
    /// List the instances of a machine, or count them by state
    List(instance::list::ListArgs),
    /// Show the transitions, rejections and incidents of an instance
    History(instance::history::HistoryArgs),
    /// List the children of an instance, with their outcomes, or draw them as a tree
    Children(instance::children::ChildrenArgs),
    /// Wait until an instance reaches a state, and show its context
    Wait(instance::wait::WaitArgs),
    /// Stream changes as they happen
    Watch(watch::WatchArgs),
    /// Read, follow and append to the streams of an instance
    #[command(subcommand, arg_required_else_help = true)]
    Stream(stream::StreamCommand),
    /// Export instances or their histories as CSV or JSON Lines
    Export(export::ExportArgs),

    /// Run, inspect and pause the tasks that states invoke
    #[command(subcommand, arg_required_else_help = true)]
    Task(task::TaskCommand),

    /// Sign in with your browser, through the cluster's OpenID provider
    Login(auth::login::LoginArgs),
    /// Delete the session that `quorate login` has saved
    Logout,
    /// Manage tokens and roles
    #[command(subcommand, arg_required_else_help = true)]
    Token(auth::token::TokenCommand),
    /// Manage keys for signing proposals
    #[command(subcommand, arg_required_else_help = true)]
    Key(auth::key::KeyCommand),
    /// Issue certificates for nodes and clients
    #[command(subcommand, arg_required_else_help = true)]
    Cert(auth::cert::CertCommand),

    /// Run a node
    Server(node::server::ServerArgs),
    /// Show a node's settings
    #[command(subcommand, arg_required_else_help = true)]
    Config(node::config::ConfigCommand),
    /// Show or watch cluster status, and change membership
    #[command(subcommand, arg_required_else_help = true)]
    Cluster(cluster::ClusterCommand),
    /// Show and limit what the cluster stores; verify and compact its files
    #[command(subcommand, arg_required_else_help = true)]
    Storage(storage::StorageCommand),
    /// Create, list, verify and restore backups
    #[command(subcommand, arg_required_else_help = true)]
    Backup(backup::BackupCommand),
    /// Show and update the time zone rules that cron timers follow
    #[command(subcommand, arg_required_else_help = true)]
    TimeZones(time_zones::TimeZonesCommand),

    /// Diagnose cluster problems
    Doctor,
    /// List, retry, resolve and discard failed work (dead letters)
    #[command(subcommand, arg_required_else_help = true)]
    Incident(incident::IncidentCommand),
    /// Collect diagnostics for a bug report
    #[command(subcommand, arg_required_else_help = true)]
    Debug(debug::DebugCommand),
    /// Inspect the log of a stopped node
    #[command(subcommand, arg_required_else_help = true)]
    Log(node::log::LogCommand),
    /// Rebuild a cluster that has permanently lost its quorum
    Recover(node::recover::RecoverArgs),

    /// Save the connection settings of clusters under names, and switch between them
    #[command(subcommand, arg_required_else_help = true)]
    Context(context::ContextCommand),
    /// Print a shell completion script
    Completions(completions::CompletionsArgs),
    /// Write a man page for each command
    Man(man::ManArgs),
}

/// Runs a command. The client is created on demand, so offline commands work even if
/// `QUORATE_ENDPOINTS` is invalid.
pub(crate) async fn run(global: &GlobalArgs, command: Command) -> Result<Exit, CliError> {
    let output = &mut Output::new(global.output);
    let context = || Context::new(global);
    match command {
        Command::Dev(args) => dev::run(output, &args).await,
        Command::Server(args) => node::server::run(global, &args).await,
        Command::Cert(command) => auth::cert::run(output, command),
        Command::Login(args) => auth::login::login(output, global, &args).await,
        Command::Logout => auth::login::logout(output, global),
        Command::Token(command) => auth::token::run(&mut context()?, command).await,
        Command::Key(command) => auth::key::run(&mut context()?, command).await,
        Command::Init(args) => machine::init::run(output, args),
        Command::Check(args) => machine::check::run(output, args),
        Command::Test(args) => scenario::run(output, &args),
        Command::Convert(args) => machine::convert::run(output, args),
        Command::Schema => output.line(quorate_machine::JSON_SCHEMA.trim_end()).map(|()| Exit::Ok),
        Command::Apply(args) => machine::apply::run(&mut context()?, args).await,
        Command::Machine(command) => machine::run(&mut context()?, command).await,
        Command::Diagram(args) => machine::diagram::run(output, global, args).await,
        Command::Codegen(args) => codegen::run(output, global, args).await,
        Command::Migrate(args) => machine::migrate::run(&mut context()?, args).await,
        Command::Create(args) => instance::create::run(&mut context()?, args).await,
        Command::Propose(args) => instance::propose::run(&mut context()?, global, *args).await,
        Command::Transact(args) => instance::transact::run(&mut context()?, args).await,
        Command::Delete(args) => instance::delete::run(&mut context()?, args).await,
        Command::Bulk(command) => instance::bulk::run(&mut context()?, command).await,
        Command::Wait(args) => instance::wait::run(&mut context()?, args).await,
        Command::Get(args) => instance::get::run(&mut context()?, args).await,
        Command::Children(args) => instance::children::run(&mut context()?, args).await,
        Command::Abandon(args) => instance::children::abandon(&mut context()?, args).await,
        Command::List(args) => instance::list::run(&mut context()?, args).await,
        Command::Statistics(args) => machine::statistics::run(&mut context()?, args).await,
        Command::History(args) => instance::history::run(&mut context()?, args).await,
        Command::Watch(args) => watch::run(&mut context()?, args).await,
        Command::Stream(command) => stream::run(&mut context()?, command).await,
        Command::Task(command) => task::run(global, command).await,
        Command::Import(args) => import::run(&mut context()?, global, args).await,
        Command::Export(args) => export::run(global, args).await,
        Command::Doctor => doctor::run(output, global).await,
        Command::Incident(command) => incident::run(&mut context()?, command).await,
        Command::Cluster(command) => cluster::run(&mut context()?, global, command).await,
        Command::TimeZones(command) => time_zones::run(&mut context()?, command).await,
        Command::Storage(command) => storage::run(output, global, command).await,
        Command::Backup(command) => backup::run(output, global, command).await,
        Command::Log(command) => node::log::run(output, command),
        Command::Recover(args) => node::recover::run(output, &args),
        Command::Config(command) => node::config::run(output, global, &command),
        Command::Debug(command) => debug::run(output, global, command).await,
        Command::Context(command) => context::run(output, global, command),
        Command::Completions(args) => completions::run(&args),
        Command::Man(args) => man::run(&args),
    }
}
