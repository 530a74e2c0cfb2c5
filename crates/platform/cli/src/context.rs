//! What a command needs to talk to a cluster: a client and the output.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_api::batch::Mutation;
use quorate_api::definition::MachineDefinition;
use quorate_api::status_codes::Exit;
use quorate_client::{Accepted, Client, ClientConfig, ClientError};
use quorate_machine::{Definition, Format};

use crate::error::CliError;
use crate::options::GlobalArgs;
use crate::output::Output;
use crate::output::pages::PAGE_LEN;
use crate::output::stderr::{note, warn};
use crate::status::{STATUS_TIMEOUT, report_stalls};

/// The default of `--timeout`.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);
/// The name of the cluster that `quorate dev` runs.
pub(crate) const DEV_CLUSTER: &str = "dev";
/// How often to ask a node whether it has joined a cluster.
const JOIN_POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) client: Client,
    pub(crate) output: Output,
}

impl Context {
    pub(crate) fn new(global: &GlobalArgs) -> Result<Context, CliError> {
        let client = monitored_client(global.client()?, global.timeout(TIMEOUT)?)?;
        Ok(Context { client, output: Output::new(global.output) })
    }

    /// Warns if the whole cluster is paused, for commands whose output suggests that work is being
    /// done. They have succeeded by then, so a failed lookup is no error.
    pub(crate) async fn warn_if_cluster_is_paused(&self) {
        if self.client.pause_status().await.is_ok_and(|status| status.paused) {
            warn(
                "the cluster is paused after a restore, so nothing runs until `quorate cluster resume`",
            );
        }
    }

    /// Fetches a definition; the latest one if `version` is `None`.
    pub(crate) async fn definition(
        &self,
        machine: &str,
        version: Option<u64>,
    ) -> Result<MachineDefinition, ClientError> {
        match version {
            Some(version) => self.client.machine(machine).version(version).await,
            None => self.client.machine(machine).await,
        }
    }
}

/// Ends each command that has sent a write with the name of the cluster, whatever its outcome.
impl Drop for Context {
    fn drop(&mut self) {
        note_cluster(self.client.written_cluster());
    }
}

/// Prints the name of a cluster to stderr, except for the local one, where mistakes are harmless.
pub(crate) fn note_cluster(name: Option<&str>) {
    if let Some(name) = name.filter(|name| *name != DEV_CLUSTER) {
        note(&format!("cluster: {name}"));
    }
}

/// Creates a client for the cluster that responds now. The nodes of any other refuse its requests.
///
/// Otherwise, a long command could carry on in a restored cluster at the same address, which lacks
/// some of what the command has read or written.
pub(crate) async fn pinned_client(
    config: ClientConfig,
    timeout: Duration,
) -> Result<Client, CliError> {
    let unpinned = monitored_client(config.clone(), timeout.max(STATUS_TIMEOUT))?;
    let started = Instant::now();
    loop {
        if let Some(id) = unpinned.cluster().await?.cluster {
            return monitored_client(config.with_cluster(id), timeout);
        }
        if started.elapsed() >= timeout {
            return Err(CliError::new(Exit::Unavailable, "the node has not joined a cluster yet")
                .hint("see `quorate cluster status`"));
        }
        tokio::time::sleep(JOIN_POLL_INTERVAL).await;
    }
}

/// Creates a client, and starts the task that explains long waits.
pub(crate) fn monitored_client(
    config: ClientConfig,
    timeout: Duration,
) -> Result<Client, CliError> {
    let config = config.with_call_timeout(timeout);
    let client = Client::new(config.clone())?;
    tokio::spawn(report_stalls(client.clone(), config, timeout));
    Ok(client)
}

/// Sends a batch whose lines may well be rejected, and returns the result of each. Fails only if no
/// line has received a response.
pub(crate) async fn propose_each(
    client: &Client,
    lines: &[Mutation],
) -> Result<Vec<Result<Accepted, ClientError>>, ClientError> {
    match client.propose_all(lines.to_vec()).await {
        Ok(accepted) => Ok(accepted.into_iter().map(Ok).collect()),
        Err(ClientError::Batch { results, .. }) => Ok(results),
        Err(error) => Err(error),
    }
}

/// Fetches all versions of a machine; none if it does not exist.
pub(crate) async fn all_definitions(
    client: &Client,
    machine: &str,
) -> Result<BTreeMap<u64, Arc<Definition>>, CliError> {
    let mut machines = client.machines().page_size(PAGE_LEN).stream();
    let versions = loop {
        match machines.try_next().await? {
            Some(found) if found.machine == machine => break found.versions,
            Some(_) => {}
            None => break Vec::new(),
        }
    };
    let mut definitions = BTreeMap::new();
    for version in versions {
        let found = client.machine(machine).version(version).await;
        let found = found.map_err(|error| CliError::from_read(error, machine))?;
        definitions.insert(version, parse_definition(&found)?);
    }
    Ok(definitions)
}

/// Parses a definition that the cluster has returned.
pub(crate) fn parse_definition(found: &MachineDefinition) -> Result<Arc<Definition>, CliError> {
    let checked = quorate_machine::parse(&found.definition.to_string(), Format::Json);
    checked.runnable.ok_or_else(|| {
        CliError::new(Exit::Error, format!("cannot read the definition of {}", found.machine))
            .hint("use the same version of quorate as the cluster")
    })
}

/// The names of the states and events of a definition.
pub(crate) struct Vocabulary {
    pub(crate) states: Vec<String>,
    pub(crate) events: Vec<String>,
}

impl Vocabulary {
    /// Collects the state and event names from the canonical JSON of a definition. States are
    /// given by their paths, and events include wildcards.
    pub(crate) fn of(definition: &MachineDefinition) -> Vocabulary {
        let mut words = Vocabulary { states: Vec::new(), events: Vec::new() };
        let mut unvisited = vec![(String::new(), &definition.definition)];
        while let Some((prefix, state)) = unvisited.pop() {
            let members = |key| state.get(key).and_then(|it| it.as_object()).into_iter().flatten();
            words.events.extend(members("on").map(|(event, _)| event.clone()));
            for (name, child) in members("states") {
                words.states.push(format!("{prefix}{name}"));
                unvisited.push((format!("{prefix}{name}."), child));
            }
        }
        words.states.sort();
        words.events.sort();
        words.events.dedup();
        words
    }
}
