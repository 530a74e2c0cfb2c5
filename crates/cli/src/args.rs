//! All commands and flags. The comments of this file are the text of `--help`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, CommandFactory, Parser, Subcommand, ValueEnum};
use quorate_api::feed::Position;
use quorate_api::header::check_key;
use quorate_client::{ClientConfig, ClientTls, Endpoint, RequestId, Token, WriteOptions, random_id};

use crate::failure::Failure;

/// The start of `--help`.
const EXAMPLES: &str = "\
Examples:
  quorate dev                                   a cluster of three nodes in this terminal
  quorate create lifecycle/job-1                an instance of the built-in machine
  quorate propose lifecycle/job-1 start --explain";

const AFTER: &str = "\
Exit codes: 0 ok, 1 error, 2 usage, 3 rejected, 4 conflict, 5 not found, 6 unavailable, 7 outcome unknown, \
8 done, but the answer is missing";

/// Replicated state machines: declare a lifecycle, and a quorum decides every transition.
#[derive(Parser, Debug)]
#[command(name = "quorate", version, before_help = EXAMPLES, after_help = AFTER)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Flags that every command takes. Their environment variables are read without `clap`, which would show the flags as required in usage lines.
#[derive(Args, Debug)]
pub(crate) struct Common {
    /// Addresses of nodes, separated by commas; every node can answer every command [env: QUORATE_ENDPOINTS] [default: 127.0.0.1:7480]
    #[arg(long, global = true, value_name = "URL,...", help_heading = "Common options")]
    endpoint: Option<String>,
    /// Give up if there is no answer after this time, as in 500ms or 1m [env: QUORATE_TIMEOUT] [default: 10s, for an import 1m, for a backup 10m]
    #[arg(long, global = true, value_parser = duration, value_name = "TIME", help_heading = "Common options")]
    timeout: Option<Duration>,
    /// The directory with the certificates of this client or node; encrypts all connections [env: QUORATE_CERTS]
    #[arg(long, global = true, value_name = "DIR", help_heading = "Common options")]
    certs: Option<PathBuf>,
    /// The format of the results on stdout
    #[arg(short, long, global = true, value_enum, default_value_t = OutputFormat::Table)]
    #[arg(value_name = "FORMAT", help_heading = "Common options")]
    pub(crate) output: OutputFormat,
}

impl Common {
    /// The addresses of nodes, separated by commas.
    pub(crate) fn endpoints(&self) -> String {
        let named = self.endpoint.clone().or_else(|| std::env::var("QUORATE_ENDPOINTS").ok());
        named.unwrap_or_else(|| "127.0.0.1:7480".to_owned())
    }

    /// The directory with the certificates.
    pub(crate) fn certs(&self) -> Option<PathBuf> {
        self.certs.clone().or_else(|| {
            std::env::var_os("QUORATE_CERTS").filter(|directory| !directory.is_empty()).map(PathBuf::from)
        })
    }

    /// Builds the client settings (node addresses, certificates and token) from the command-line flags and the environment.
    pub(crate) fn client(&self) -> Result<ClientConfig, Failure> {
        let tls = self.certs().as_deref().map(ClientTls::open).transpose()?;
        let token = Token::from_environment().map_err(Failure::usage)?;
        Ok(ClientConfig { tls, token, ..ClientConfig::new(Endpoint::parse_list(&self.endpoints())?) })
    }

    /// The time limit that the user chose, or else `default`.
    pub(crate) fn timeout(&self, default: Duration) -> Result<Duration, Failure> {
        match (self.timeout, std::env::var("QUORATE_TIMEOUT")) {
            (Some(timeout), _) => Ok(timeout),
            (None, Ok(text)) => duration(&text)
                .map_err(|why| Failure::usage(format!("invalid QUORATE_TIMEOUT `{text}`: {why}"))),
            (None, Err(_)) => Ok(default),
        }
    }
}

/// Builds the `clap` parser. Commands that do not connect to a cluster hide connection flags such as `--endpoint` in their `--help`.
pub(crate) fn command_line() -> clap::Command {
    let all = Arguments::command();
    let hidden = |flags: &[&str]| {
        let hidden = all.get_arguments().filter(|flag| flags.contains(&flag.get_id().as_str()));
        hidden.map(|flag| flag.clone().hide(true)).collect::<Vec<_>>()
    };
    let (of_clients, all_flags) =
        (hidden(&["endpoint", "timeout"]), hidden(&["endpoint", "timeout", "certs"]));
    let alone = ["dev", "cert", "check", "log", "recover", "completions"].map(|name| (name, &all_flags));
    let nodes = ["server", "config"].map(|name| (name, &of_clients));
    let hide = |all: clap::Command, (name, flags): (&str, &Vec<clap::Arg>)| {
        all.mut_subcommand(name, |command| command.args(flags))
    };
    let all = alone.into_iter().chain(nodes).fold(all.clone(), hide);
    let files = ["verify", "restore"].map(|name| (name, &all_flags));
    all.mut_subcommand("backup", |command| files.into_iter().fold(command, hide))
}

/// A duration with its unit; a number alone means seconds.
fn duration(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().map(Duration::from_secs);
    match seconds.or_else(|| humantime::parse_duration(text).ok()) {
        Some(time) if !time.is_zero() => Ok(time),
        Some(_) => Err("it must be longer than 0".to_owned()),
        None => Err("write a number and its unit, as in 500ms, 10s or 1m".to_owned()),
    }
}

/// The format of the results on stdout.
#[derive(Copy, Clone, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum OutputFormat {
    /// Print results as a human-readable table
    Table,
    /// Print results as JSON, in the same format as the HTTP API
    Json,
    /// One JSON object on each line
    Jsonl,
}

/// The subcommands of the `quorate` program.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Run a whole cluster on this machine, to try Quorate
    Dev(DevArgs),
    /// Run one node
    Server(ServerArgs),
    /// Make certificates for nodes and clients
    #[command(subcommand, arg_required_else_help = true)]
    Cert(CertCommand),
    /// Give roles to users and programs, by a token or a client certificate
    #[command(subcommand, arg_required_else_help = true)]
    Token(TokenCommand),
    /// Make keys with which users and programs sign proposals
    #[command(subcommand, arg_required_else_help = true)]
    Key(KeyCommand),
    /// Apply definitions of machines
    Apply {
        /// The files with the machine definitions, in TOML or JSON
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// List the machines
    Machines {
        /// List at most this many state machines
        #[arg(long, value_name = "N")]
        limit: Option<u64>,
    },
    /// Show the definition of a machine
    Machine {
        /// The name of the state machine
        machine: String,
        /// The version of the definition to show [default: the newest]
        #[arg(long, value_name = "N")]
        version: Option<u64>,
    },
    /// Check definitions without a cluster
    Check(CheckArgs),
    /// Create an instance
    Create {
        /// The machine and the id; without an id the server chooses one
        #[arg(value_name = "MACHINE[/ID]")]
        target: String,
        /// Initial values for the context of the instance, as a JSON object; they override the defaults
        #[arg(long, value_name = "JSON")]
        context: Option<String>,
        #[command(flatten)]
        repetition: Repetition,
    },
    /// Propose an event or a target state to an instance
    Propose(ProposeArgs),
    /// Propose an event to the oldest instance in a state; a worker gets its next job this way
    Take(TakeArgs),
    /// Apply several creations and proposals, all or none
    Transact(TransactArgs),
    /// Delete an instance in a final state with its history, or a machine without instances
    Delete(DeleteArgs),
    /// Move the instances of older versions to the newest version of their machine; run it again to continue
    Migrate {
        /// The name of the state machine
        machine: String,
        /// Only show the states to which the instances would migrate
        #[arg(long)]
        dry_run: bool,
    },
    /// Draw a machine
    Diagram {
        /// A definition file (TOML or JSON), or the name of a machine in the cluster. With a name, the diagram also shows the number of instances in each state
        #[arg(value_name = "FILE|MACHINE")]
        source: String,
        /// The format of the picture
        #[arg(long, value_enum, default_value_t = DiagramFormat::Text)]
        format: DiagramFormat,
    },
    /// Show an instance
    Get {
        /// The instance to show, given by its machine name and id
        #[arg(value_name = "MACHINE/ID")]
        target: String,
    },
    /// List the instances of a machine
    List {
        /// The name of the state machine
        machine: String,
        /// Only instances in this state
        #[arg(long)]
        state: Option<String>,
        /// List only instances that have been in their current state for at least this duration (such as 1h), the oldest first
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        older_than: Option<Duration>,
        /// Only instances that fulfil this condition, as in 'ctx.amount > 100'
        #[arg(long = "where", value_name = "CONDITION")]
        condition: Option<String>,
        /// The maximum number of instances
        #[arg(long, value_name = "N")]
        limit: Option<u64>,
    },
    /// Count the instances of a machine by state
    Count {
        /// The name of the state machine
        machine: String,
    },
    /// Show the transitions and rejections of an instance
    History {
        /// Show the history of this instance, given by its machine name and id
        #[arg(value_name = "MACHINE/ID")]
        target: String,
        /// The first revision [default: the oldest]
        #[arg(long, value_name = "REVISION")]
        from: Option<u64>,
        /// Stop after this many records of the instance's history; the remaining records of the last revision are still shown
        #[arg(long, value_name = "N")]
        limit: Option<u64>,
        /// Check the signature of each record, and fail if one is invalid
        #[arg(long)]
        verify: bool,
    },
    /// Follow all changes of the cluster as they happen
    Watch {
        /// Show only the changes of this machine, or of one instance if you add /ID
        #[arg(value_name = "MACHINE[/ID]")]
        target: Option<String>,
        /// Only changes that lead into this state
        #[arg(long)]
        state: Option<String>,
        /// The changes after this position [default: from now on]
        #[arg(long, value_name = "POSITION")]
        from: Option<Position>,
    },
    /// Manage webhooks, which send each change to a URL
    #[command(subcommand, arg_required_else_help = true)]
    Webhooks(WebhookCommand),
    /// Propose the rows of a file; run the command again to continue
    Import(ImportArgs),
    /// Show a live view of the nodes, the commit rate and the machines
    Top(TopArgs),
    /// Say why the cluster does not serve, or serves slowly, and what to do
    Why,
    /// Show and change the cluster
    #[command(subcommand, arg_required_else_help = true)]
    Cluster(ClusterCommand),
    /// Take, check and restore backups
    #[command(subcommand, arg_required_else_help = true)]
    Backup(BackupCommand),
    /// Inspect the log of a stopped node
    #[command(subcommand, arg_required_else_help = true)]
    Log(LogCommand),
    /// Make a new cluster from the remaining nodes if a quorum is lost forever
    Recover(RecoverArgs),
    /// Show the settings of a node
    #[command(subcommand, arg_required_else_help = true)]
    Config(ConfigCommand),
    /// Collect diagnostic data for a bug report
    #[command(subcommand, arg_required_else_help = true)]
    Debug(DebugCommand),
    /// Print a completion script
    Completions {
        /// The shell for which to print the completion script
        #[arg(value_enum)]
        shell: CompletionShell,
    },
}

/// Commands about webhooks.
#[derive(Subcommand, Debug)]
pub(crate) enum WebhookCommand {
    /// Show all webhooks with their errors and their positions in the change feed
    List,
    /// Add a webhook, or change the settings of one
    Set {
        /// The name of the webhook
        name: String,
        /// The URL to which the webhook sends each change of an instance or machine, as an HTTP POST request
        url: String,
        /// Only changes of this machine, or this instance
        #[arg(long, value_name = "MACHINE[/ID]")]
        of: Option<String>,
        /// Only changes that lead into this state
        #[arg(long)]
        state: Option<String>,
        /// The changes after this position [default: from now on]
        #[arg(long, value_name = "POSITION")]
        from: Option<Position>,
    },
    /// Pause the delivery of changes to a webhook
    Pause {
        /// The name of the webhook
        name: String,
    },
    /// Resume a webhook after a pause, an error or the restore of a backup
    Resume {
        /// The name of the webhook
        name: String,
        /// Send the changes after this feed position [default: all changes not yet delivered]
        #[arg(long, value_name = "POSITION")]
        from: Option<Position>,
    },
    /// Delete a webhook
    Delete {
        /// The name of the webhook
        name: String,
    },
}

/// The output formats of the `diagram` command, which draws a state machine.
#[derive(Copy, Clone, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum DiagramFormat {
    /// Plain text, for the terminal
    Text,
    /// An SVG image, for web pages
    Svg,
    /// Mermaid source, for Markdown
    Mermaid,
}

/// Flags of `dev`.
#[derive(Args, Debug)]
pub(crate) struct DevArgs {
    /// The number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9), value_name = "N")]
    pub(crate) nodes: u64,
    /// The data directory of all nodes; the data stays when the cluster stops
    #[arg(long, default_value = "./quorate-data", value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// The client port of node 1. PORT+1 is its peer port and PORT+2 the web console; each further node adds 10. 0: any free ports
    #[arg(long, default_value_t = 7480, value_name = "PORT")]
    pub(crate) api_port: u16,
    /// Make certificates, and encrypt all connections
    #[arg(long)]
    pub(crate) tls: bool,
    /// Print only the addresses
    #[arg(long)]
    pub(crate) quiet: bool,
}

/// Commands about certificates.
#[derive(Subcommand, Debug)]
pub(crate) enum CertCommand {
    /// Make the certificate authority that signs all certificates of a cluster
    Init {
        /// The domain name to put in all certificates; nodes refuse certificates of another domain
        #[arg(long, default_value = "quorate", value_name = "NAME")]
        domain: String,
        /// The directory of the certificate authority
        #[arg(long, default_value = "./certs", value_name = "DIR")]
        dir: PathBuf,
    },
    /// Make or renew the certificates of nodes
    Node {
        /// The node ids, each with the names and addresses at which clients reach the node
        #[arg(required = true, value_name = "ID[=HOST,...]")]
        nodes: Vec<String>,
        /// The directory of the certificate authority
        #[arg(long, default_value = "./certs", value_name = "DIR")]
        dir: PathBuf,
        /// The number of days until the certificates expire
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650), value_name = "N")]
        days: u32,
    },
    /// Make or renew the certificate of a client
    Client {
        /// The name of the client
        name: String,
        /// The directory of the certificate authority
        #[arg(long, default_value = "./certs", value_name = "DIR")]
        dir: PathBuf,
        /// The number of days until the certificate expires
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650), value_name = "N")]
        days: u32,
    },
}

/// Commands about principals.
#[derive(Subcommand, Debug)]
pub(crate) enum TokenCommand {
    /// Make a token and print it once; programs take it from the variable QUORATE_TOKEN
    Create {
        /// The name of the user or program, as the history shows it
        name: String,
        /// reader, proposer, definer or operator; each role includes the earlier ones. PREFIX limits the role to machines whose names start with it
        #[arg(long = "role", required = true, value_name = "ROLE[:PREFIX]")]
        roles: Vec<String>,
        /// Make no token, but give the roles to the client certificate with this name
        #[arg(long)]
        certificate: bool,
    },
    /// List the users and programs with their roles
    List,
    /// Refuse a token from now on, on all nodes, or take the roles from a client certificate
    Revoke {
        /// The name of the user or program
        name: String,
    },
}

/// Commands about keys for signed proposals.
#[derive(Subcommand, Debug)]
pub(crate) enum KeyCommand {
    /// Make a signing key for a user or program. The cluster gets only the public key. To see the users and programs, run `quorate token list`
    Create {
        /// The name of the user or program
        name: String,
        /// The new file for the private key [default: NAME.key]
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Revoke the signing key of a user or program. The cluster refuses new proposals signed with that key; signatures in histories stay valid
    Revoke {
        /// The name of the user or program
        name: String,
    },
}

/// Flags of `server`. They override the settings in the file and in the environment.
#[derive(Args, Debug)]
pub(crate) struct ServerArgs {
    /// The file of settings [default: ./quorate.toml if it exists]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// The id of this node
    #[arg(long, value_name = "N")]
    pub(crate) id: Option<u64>,
    /// The data directory
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<String>,
    /// The address on which the node listens for clients
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) listen_api: Option<String>,
    /// The address on which the node listens for the other nodes
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) listen_peer: Option<String>,
    /// The address that clients use to reach this node, if it differs from --listen-api. Port 0 stands for the port of --listen-api
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) advertise_api: Option<String>,
    /// The address that the other nodes use, if it is not the one of --listen-peer; port 0: the same port
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) advertise_peer: Option<String>,
    /// Join a running cluster; give the client address of any member. Later starts do not need this flag
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) join: Option<String>,
    /// Listen on addresses that other machines can reach, although there are no certificates
    #[arg(long)]
    pub(crate) insecure: bool,
    /// The level of the program's log: error, warn, info or debug
    #[arg(long, value_name = "LEVEL")]
    pub(crate) log_level: Option<String>,
    /// The format of the program's log: text or json
    #[arg(long, value_name = "FORMAT")]
    pub(crate) log_format: Option<String>,
    /// Let `quorate dev` control this node through stdin: a byte shuts it down gracefully, and closing stdin ends it at once
    #[arg(long, hide = true)]
    pub(crate) attached: bool,
    /// Override a setting of the settings file; use this for settings that have no flag of their own
    #[arg(long = "set", value_name = "SECTION.KEY=VALUE")]
    pub(crate) overrides: Vec<String>,
}

/// Flags of `top`.
#[derive(Args, Debug)]
pub(crate) struct TopArgs {
    /// The time between two updates
    #[arg(long, default_value = "1s", value_parser = duration, value_name = "TIME")]
    pub(crate) every: Duration,
    /// End after this number of updates [default: until Ctrl-C]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..), value_name = "N")]
    pub(crate) updates: Option<u64>,
}

/// Flags of `propose`.
#[derive(Args, Debug)]
pub(crate) struct ProposeArgs {
    /// The instance that receives the proposal, given by its machine name and id
    #[arg(value_name = "MACHINE/ID")]
    pub(crate) target: String,
    /// The event to propose
    #[arg(required_unless_present = "to", conflicts_with = "to")]
    pub(crate) event: Option<String>,
    /// The state to move the instance to; use this flag instead of naming an event
    #[arg(long, value_name = "STATE")]
    pub(crate) to: Option<String>,
    /// Force the instance into the state given with --to, even if no transition leads there; only operators may do this
    #[arg(long, requires = "to", requires = "reason", conflicts_with_all = ["data", "sign"])]
    pub(crate) force: bool,
    /// The reason for --force, which the history keeps
    #[arg(long, value_name = "TEXT", requires = "force")]
    pub(crate) reason: Option<String>,
    /// The data of the event, which the history keeps: a JSON object
    #[arg(long, value_name = "JSON")]
    pub(crate) data: Option<String>,
    /// Reject the proposal if the instance has another revision
    #[arg(long, value_name = "N")]
    pub(crate) expect_revision: Option<u64>,
    /// Reject the proposal unless the instance is currently in STATE
    #[arg(long, value_name = "STATE")]
    pub(crate) expect_state: Option<String>,
    #[command(flatten)]
    pub(crate) repetition: Repetition,
    /// Sign the proposal with a key file made by `quorate key create`
    #[arg(long, value_name = "KEYFILE")]
    pub(crate) sign: Option<PathBuf>,
    /// The cluster does not apply the signed proposal after this time, in milliseconds since 1970 [default: in 10 minutes]
    #[arg(long, value_name = "MS", requires = "sign")]
    pub(crate) until: Option<u64>,
    /// Show each step of the proposal with its time
    #[arg(long)]
    pub(crate) explain: bool,
    /// Trace the proposal with OpenTelemetry; give a W3C traceparent to continue a trace, or no value to start a new one
    #[arg(long, value_name = "TRACEPARENT", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    pub(crate) trace: Option<String>,
}

/// Flags of `check`.
#[derive(Args, Debug)]
pub(crate) struct CheckArgs {
    /// The files with the machine definitions to check, in TOML or JSON
    #[arg(required = true)]
    pub(crate) files: Vec<PathBuf>,
    /// Treat warnings as errors
    #[arg(long)]
    pub(crate) strict: bool,
    /// Play events on a new instance and show each step, as in 'pay {"amount":30}, +30m, ann: ship'; +30m lets time pass, and ann is the caller
    #[arg(long, value_name = "STEPS")]
    pub(crate) run: Option<String>,
    /// The initial context of the instance that --run creates: a JSON object
    #[arg(long, value_name = "JSON", requires = "run")]
    pub(crate) context: Option<String>,
}

/// Flags of `transact`.
#[derive(Args, Debug)]
pub(crate) struct TransactArgs {
    /// A JSON file: {"steps": [{"machine": "job", "id": "1", "event": "start"}, ...]}; `-` is stdin
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) repetition: Repetition,
}

/// Flags of `delete`.
#[derive(Args, Debug)]
pub(crate) struct DeleteArgs {
    /// The instance (MACHINE/ID) or the machine (MACHINE) to delete
    #[arg(value_name = "MACHINE[/ID]")]
    pub(crate) target: String,
    /// Delete the instance in any state; only operators may do this
    #[arg(long, requires = "reason")]
    pub(crate) force: bool,
    /// The reason for --force, which goes to the log of the node
    #[arg(long, value_name = "TEXT", requires = "force")]
    pub(crate) reason: Option<String>,
    #[command(flatten)]
    pub(crate) repetition: Repetition,
}

/// Flags of `take`.
#[derive(Args, Debug)]
pub(crate) struct TakeArgs {
    /// The name of the state machine
    pub(crate) machine: String,
    /// The state from which to take an instance
    #[arg(long)]
    pub(crate) state: String,
    /// The event to propose to the instance
    pub(crate) event: String,
    /// Take an instance only if it meets this condition, for example 'ctx.region == "eu"'
    #[arg(long = "where", value_name = "CONDITION")]
    pub(crate) condition: Option<String>,
    /// The data of the event: a JSON object
    #[arg(long, value_name = "JSON")]
    pub(crate) data: Option<String>,
    /// If no instance is available to take, wait up to this long for one (such as 30s)
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) wait: Option<Duration>,
    #[command(flatten)]
    pub(crate) repetition: Repetition,
}

/// Flags that make it safe to repeat a command by hand.
#[derive(Args, Debug)]
pub(crate) struct Repetition {
    /// Apply the command only once, even if you repeat it with the same key; each time you get the first answer
    #[arg(long, value_parser = key)]
    key: Option<String>,
    /// The time since you first sent this command with the same key, as in 5m
    #[arg(long, value_name = "DURATION", requires = "key", value_parser = duration)]
    age: Option<Duration>,
    /// The user on whose behalf you send the command; the history records this name
    #[arg(long, value_name = "NAME")]
    actor: Option<String>,
}

fn key(text: &str) -> Result<String, String> {
    check_key(text).map(|()| text.to_owned())
}

impl Repetition {
    /// Returns the idempotency key of this command, and write options that use the key as their request id. The key is random if the user gave no `--key`.
    pub(crate) fn options(&self) -> (String, WriteOptions) {
        let key = self.key.clone().unwrap_or_else(|| format!("{:032x}", random_id()));
        let request_id = Some(RequestId::Key(key.clone()));
        let age = self.age.unwrap_or_default();
        let actor = self.actor.clone();
        (key, WriteOptions { request_id, age, actor, ..WriteOptions::default() })
    }

    /// Returns the hint that tells the user how to retry safely when a command's outcome is unknown.
    pub(crate) fn advice(key: &str) -> String {
        format!("repeat the same command with --key {key}, and with --age if you sent it more than 30 s ago")
    }
}

/// Flags of `recover`.
#[derive(Args, Debug)]
pub(crate) struct RecoverArgs {
    /// The data directories of all remaining nodes, or copies of them; the nodes must be stopped
    #[arg(required = true, value_name = "DIR")]
    pub(crate) dirs: Vec<PathBuf>,
    /// Make the new cluster in this new directory; without this flag nothing is changed
    #[arg(long, value_name = "NEW-DIR", requires = "give_up")]
    pub(crate) into: Option<PathBuf>,
    /// The id of the lost cluster; with it you accept that writes stored only on the missing nodes are lost forever
    #[arg(long, value_name = "CLUSTER", requires = "into")]
    pub(crate) give_up: Option<String>,
}

/// Flags of `import`.
#[derive(Args, Debug)]
pub(crate) struct ImportArgs {
    /// A CSV or .jsonl file. A CSV file needs an `id` column. It also needs an `event` or `to` column. Other columns become the proposal's data
    pub(crate) file: PathBuf,
    /// The name of the state machine to import the rows into
    #[arg(long)]
    pub(crate) machine: String,
    /// Only check and count the rows
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// The number of instances that get proposals at the same time
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u64).range(1..=4096), value_name = "N")]
    pub(crate) inflight: u64,
    /// The file for rejected rows [default: FILE.rejected.csv]
    #[arg(long, value_name = "FILE")]
    pub(crate) rejected: Option<PathBuf>,
}

/// Commands about the cluster.
#[derive(Subcommand, Debug)]
pub(crate) enum ClusterCommand {
    /// Show the state of every node
    Status,
    /// Add a node, which you start with `quorate server --join`; it becomes a voter when it has caught up
    Add {
        /// The address at which the other nodes reach the new node
        #[arg(value_name = "HOST:PORT")]
        peer: String,
        /// The node id, higher than every id that was ever used [default: the next one]
        #[arg(long, value_name = "N")]
        id: Option<u64>,
        /// Add the node as a learner: it has no vote until it is promoted
        #[arg(long)]
        learner: bool,
        /// The voter that the new node replaces when it has caught up; the new node needs another address
        #[arg(long, value_name = "NODE", conflicts_with = "learner")]
        replaces: Option<u64>,
    },
    /// Make a learner a voter when it has caught up
    Promote {
        /// The node id
        node: u64,
    },
    /// Remove a node forever; its id is never used again
    Remove {
        /// The node id
        node: u64,
    },
    /// Make another node the leader; do this before you stop the leader, so that writes do not wait for an election
    Transfer {
        /// The next leader [default: the leader chooses the node that is ready first]
        node: Option<u64>,
    },
}

/// Commands about backups.
#[derive(Subcommand, Debug)]
pub(crate) enum BackupCommand {
    /// Back up a running cluster; the backup has every write that was acknowledged before this command
    Create {
        /// The new file [default: quorate-TIME.backup]
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// Replace the file if it exists
        #[arg(long)]
        overwrite: bool,
    },
    /// Check every byte of a backup, and show what it holds
    Verify {
        /// The path of the backup file to check
        file: PathBuf,
    },
    /// Make a new cluster from a backup
    Restore {
        /// The path of the backup file to restore
        file: PathBuf,
        /// The data directory to create for the first node of the new cluster. The directory must not exist yet
        #[arg(long, value_name = "NEW-DIR")]
        data_dir: PathBuf,
        /// The id of the first node; with TLS, one whose certificate you have [default: the lowest id of a voter in the backup]
        #[arg(long)]
        id: Option<u64>,
    },
}

/// Commands about a log on disk.
#[derive(Subcommand, Debug)]
pub(crate) enum LogCommand {
    /// Show the segments, snapshots and hard state in the data directory of a stopped node
    Inspect {
        /// The data directory
        dir: PathBuf,
        /// Show each entry
        #[arg(long)]
        entries: bool,
    },
}

/// Commands about settings.
#[derive(Subcommand, Debug)]
pub(crate) enum ConfigCommand {
    /// Print each setting with its value and its source
    Dump(ServerArgs),
}

/// Commands that collect diagnostic data for a bug report.
#[derive(Subcommand, Debug)]
pub(crate) enum DebugCommand {
    /// Write the status, the settings and the metrics of all nodes into one archive, without secrets
    Zip {
        /// The archive to create [default: quorate-debug-TIME.zip]
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
}

/// The shells with completion scripts.
#[derive(Copy, Clone, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum CompletionShell {
    /// Print the completion script for the bash shell
    Bash,
    /// Print the completion script for the zsh shell
    Zsh,
    /// Print the completion script for the fish shell
    Fish,
}
