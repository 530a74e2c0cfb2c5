//! The `Context` in which a CLI command runs: it holds the client for the cluster and the output for the results. It also adds hints to errors, for
//! example if the user has misspelt the name of a machine.

use std::time::Duration;

use quorate_api::definition::MachineDefinition;
use quorate_api::meaning::Exit;
use quorate_client::{Client, ClientError, RetryPolicy};
use quorate_machine::did_you_mean;

use crate::error::CliError;
use crate::options::GlobalArgs;
use crate::output::Output;
use crate::output::pages::PAGE_LEN;
use crate::status::report_stalls;

/// The time limit of a call, unless the user chose another one.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for fetching names from the cluster, in order to add a "did you mean" hint to an error message.
const HINT_TIMEOUT: Duration = Duration::from_secs(1);

/// Holds the cluster client and the output writer that a CLI command uses.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) client: Client,
    pub(crate) output: Output,
}

impl Context {
    /// Makes the client for these flags. It connects with the first call.
    pub(crate) fn new(global: &GlobalArgs) -> Result<Context, CliError> {
        let client = monitored_client(global, RetryPolicy::default(), global.timeout(TIMEOUT)?)?;
        Ok(Context { client, output: Output::new(global.output) })
    }

    /// Fetches a definition; the latest one if `version` is `None`.
    pub(crate) async fn definition(
        &self,
        machine: &str,
        version: Option<u64>,
    ) -> Result<MachineDefinition, ClientError> {
        match version {
            Some(version) => self.client.machine_version(machine, version).await,
            None => self.client.machine(machine).await,
        }
    }

    /// Adds a hint to the failure if the machine is unknown.
    pub(crate) async fn explain(&self, failure: impl Into<CliError>, machine: &str) -> CliError {
        let failure = failure.into();
        if failure.exit != Exit::NotFound {
            return failure;
        }
        self.with_machine_hint(failure, machine).await
    }

    /// Adds a hint for an unknown machine.
    pub(crate) async fn with_machine_hint(&self, failure: CliError, machine: &str) -> CliError {
        match self.suggest_machine(machine, &failure.message).await {
            Some(hint) => failure.hint(hint),
            None => failure,
        }
    }

    /// Builds a hint for an unknown machine name. `None` if the machine exists or the cluster does not answer.
    /// `said` is the cluster's error message. The hint suggests a similar name only if `said` suggests none.
    pub(crate) async fn suggest_machine(&self, machine: &str, said: &str) -> Option<String> {
        let known = self
            .client
            .with_timeout(HINT_TIMEOUT)
            .machines(&quorate_client::PageQuery::default().with_limit(PAGE_LEN))
            .await
            .ok()?;
        let names = known.machines.iter().map(|known| known.machine.as_str());
        if names.clone().any(|name| name == machine) {
            return None;
        }
        match did_you_mean(machine, names) {
            Some(_) if said.contains(GUESS) => Some("`quorate machine list` lists all of them".to_owned()),
            Some(name) => Some(format!("did you mean `{name}`? `quorate machine list` lists all of them")),
            None => {
                Some("`quorate machine list` lists the machines, `quorate apply FILE` adds one".to_owned())
            }
        }
    }

    /// A hint for an event or a state that this version of the machine does not have. Without `version`, the newest one is used.
    pub(crate) async fn suggest_name(
        &self,
        machine: &str,
        version: Option<u64>,
        event: Option<&str>,
        state: Option<&str>,
        said: &str,
    ) -> Option<String> {
        let definition =
            tokio::time::timeout(HINT_TIMEOUT, self.definition(machine, version)).await.ok()?.ok()?;
        let words = Vocabulary::of(&definition);
        let event_hint = event.and_then(|event| similar(event, &words.events, "event", said));
        event_hint.or_else(|| state.and_then(|state| similar(state, &words.states, "state", said)))
    }
}

/// Makes a client from the common flags, and starts a task that prints the reason when a call waits long for its answer.
pub(crate) fn monitored_client(
    global: &GlobalArgs,
    retry: RetryPolicy,
    timeout: Duration,
) -> Result<Client, CliError> {
    let config = global.client()?.with_retry(retry).with_call_timeout(timeout);
    let client = Client::new(config.clone())?;
    tokio::spawn(report_stalls(client.clone(), config, timeout));
    Ok(client)
}

/// The names of the states and events of a definition.
pub(crate) struct Vocabulary {
    pub(crate) states: Vec<String>,
    pub(crate) events: Vec<String>,
}

impl Vocabulary {
    /// Collects the state and event names from the canonical JSON of a definition. Events are at `states.NAME.on.EVENT` and `on.EVENT`.
    pub(crate) fn of(definition: &MachineDefinition) -> Vocabulary {
        let mut words = Vocabulary { states: Vec::new(), events: Vec::new() };
        let Some(states) = definition.definition.get("states").and_then(|states| states.as_object()) else {
            return words;
        };
        words.states.extend(states.keys().cloned());
        // Collect the event names from each state, and also from the top level of the definition, which holds the transitions that several states share.
        for place in states.values().chain([&definition.definition]) {
            let on = place.get("on").and_then(|on| on.as_object());
            words.events.extend(on.into_iter().flat_map(|on| on.keys().cloned()));
        }
        words.events.sort();
        words.events.dedup();
        words
    }
}

/// The first words of a spelling suggestion, both in this program's hints and in the messages of the cluster.
const GUESS: &str = "did you mean";

/// A hint with the most similar name and a list of names. `None` if the word is a known name.
fn similar(word: &str, known: &[String], kind: &str, said: &str) -> Option<String> {
    if known.is_empty() || known.iter().any(|name| name == word) {
        return None;
    }
    let list = known.iter().take(12).map(String::as_str).collect::<Vec<_>>().join(", ");
    match did_you_mean(word, known.iter().map(String::as_str)).filter(|_| !said.contains(GUESS)) {
        Some(name) => Some(format!("{GUESS} `{name}`? the {kind}s are: {list}")),
        None => Some(format!("the {kind}s are: {list}")),
    }
}
