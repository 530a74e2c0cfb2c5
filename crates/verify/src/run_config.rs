//! A recipe describes how to reproduce a simulator run. It holds a random seed, which determines all settings, and optional overrides for some settings.
//!
//! Failure reports and saved regression runs write a recipe as command-line options for `run`, `replay` and `shrink`.

use std::collections::BTreeSet;
use std::fmt;

use crate::knobs::{KNOBS, Knob};
use quorate_sim::runner::profile::Profile;
use quorate_sim::world::trace::TraceMode;
use quorate_sim::world::{SelfTest, World};

/// The seed and the options that reproduce a run.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct RunConfig {
    /// The seed. It decides every setting that the other fields do not override.
    pub seed: u64,
    /// Whether to use `Profile::standard` instead of a random profile.
    pub standard: bool,
    /// Overrides the number of nodes.
    pub nodes: Option<u64>,
    /// Overrides the number of clients.
    pub clients: Option<u32>,
    /// How many operations each client begins at most.
    pub operations: Option<u64>,
    /// When faults end and healing begins, in microseconds of virtual time.
    pub until_us: Option<u64>,
    /// If set, only the named settings (`knobs.rs`) keep their random values. The others are reset to their defaults.
    pub knobs: Option<BTreeSet<&'static str>>,
    /// If set, only the faults with these numbers are injected.
    pub only: Option<BTreeSet<u64>>,
    /// Makes the run fail on purpose, to test how failures are reported.
    pub self_test: Option<SelfTest>,
}

impl RunConfig {
    /// The run of `seed`, without overrides.
    pub fn new(seed: u64) -> RunConfig {
        RunConfig { seed, ..RunConfig::default() }
    }

    /// Consumes one command-line option of a run, such as `--seed`, and its value from the front of `words`. Returns false if the first word is not
    /// such an option.
    ///
    /// # Errors
    /// When the value of the option is missing or invalid.
    pub fn take(&mut self, words: &mut &[&str]) -> Result<bool, String> {
        let Some((option, rest)) = words.split_first() else { return Ok(false) };
        if *option == "--standard" {
            self.standard = true;
            *words = rest;
            return Ok(true);
        }
        let known =
            ["--seed", "--nodes", "--clients", "--operations", "--until", "--knobs", "--only", "--drill"];
        if !known.contains(option) {
            return Ok(false);
        }
        let (value, rest) = rest.split_first().ok_or_else(|| format!("{option} needs a value"))?;
        *words = rest;
        let wrong = || format!("{option} {value}: no such value");
        let list = || value.split(',').filter(|word| !word.is_empty() && *word != "none");
        let number = || value.parse::<u64>().map_err(|_| wrong());
        match *option {
            "--seed" => self.seed = number()?,
            "--nodes" => self.nodes = Some(number()?).filter(|nodes| (1..=MAX_NODES).contains(nodes)),
            "--clients" => self.clients = Some(value.parse().map_err(|_| wrong())?),
            "--operations" => self.operations = Some(number()?),
            "--until" => self.until_us = Some(micros(value).ok_or_else(wrong)?),
            "--knobs" => {
                let named = |name| Knob::named(name).map(|knob| knob.name);
                self.knobs = Some(list().map(named).collect::<Option<_>>().ok_or_else(wrong)?);
            }
            "--only" => {
                let numbers = list().map(|number| number.parse().ok());
                self.only = Some(numbers.collect::<Option<_>>().ok_or_else(wrong)?);
            }
            _ => self.self_test = Some(SelfTest::named(value).ok_or_else(wrong)?),
        }
        let empty = self.nodes.is_none() && *option == "--nodes" || self.clients == Some(0);
        if empty { Err(wrong()) } else { Ok(true) }
    }

    /// Parses the command-line options of a run, in the format that [`Display`](fmt::Display) writes.
    ///
    /// # Errors
    /// When an option is unknown or invalid, or `--seed` is missing.
    pub fn parse(text: &str) -> Result<RunConfig, String> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let mut config = RunConfig::default();
        let mut rest = words.as_slice();
        while !rest.is_empty() {
            if !config.take(&mut rest)? {
                return Err(format!("{} is not an option of a run", rest[0]));
            }
        }
        if words.contains(&"--seed") { Ok(config) } else { Err("no seed is named".into()) }
    }

    /// The settings of the run.
    pub fn profile(&self) -> Profile {
        let mut profile = if self.standard { Profile::standard(self.seed) } else { Profile::draw(self.seed) };
        if let Some(kept) = &self.knobs {
            for knob in KNOBS.into_iter().filter(|knob| !kept.contains(knob.name)) {
                knob.reset(&mut profile);
            }
        }
        profile.nodes = self.nodes.unwrap_or(profile.nodes);
        profile.clients = self.clients.unwrap_or(profile.clients);
        profile.faulty_us = self.until_us.unwrap_or(profile.faulty_us);
        profile.max_operations = self.operations.unwrap_or(profile.max_operations);
        profile
    }

    /// The names of the settings (`knobs.rs`) that differ from their defaults.
    pub fn changed_knobs(&self) -> Vec<&'static str> {
        let profile = self.profile();
        KNOBS.into_iter().filter(|knob| knob.is_changed(&profile)).map(|knob| knob.name).collect()
    }

    /// Builds the simulation with this seed and these options, ready to run.
    pub fn world(&self, trace: TraceMode) -> World {
        let world = World::with_profile(self.seed, self.profile(), trace).with_self_test(self.self_test);
        match &self.only {
            Some(only) => world.with_faults(self.seed, only.clone()),
            None => world,
        }
    }

    /// The `cargo run` command line that executes the subcommand `verb` on this run.
    pub fn command(&self, verb: &str) -> String {
        format!("cargo run --release -p quorate-verify -- {verb} {self}")
    }
}

impl fmt::Display for RunConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "--seed {}", self.seed)?;
        if self.standard {
            f.write_str(" --standard")?;
        }
        if let Some(nodes) = self.nodes {
            write!(f, " --nodes {nodes}")?;
        }
        if let Some(clients) = self.clients {
            write!(f, " --clients {clients}")?;
        }
        if let Some(operations) = self.operations {
            write!(f, " --operations {operations}")?;
        }
        if let Some(until_us) = self.until_us {
            write!(f, " --until {}s", seconds(until_us))?;
        }
        if let Some(knobs) = &self.knobs {
            write!(f, " --knobs {}", or_none(knobs.iter().copied().collect::<Vec<_>>().join(",")))?;
        }
        if let Some(only) = &self.only {
            write!(f, " --only {}", or_none(only.iter().map(u64::to_string).collect::<Vec<_>>().join(",")))?;
        }
        if let Some(self_test) = self.self_test {
            write!(f, " --drill {}", self_test.name())?;
        }
        Ok(())
    }
}

fn or_none(list: String) -> String {
    if list.is_empty() { "none".into() } else { list }
}

/// Formats microseconds as seconds, without trailing zeros.
fn seconds(us: u64) -> String {
    let text = format!("{}.{:06}", us / SECOND_US, us % SECOND_US);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Parses a time such as `12s` or `12.345s` into microseconds.
fn micros(text: &str) -> Option<u64> {
    let text = text.strip_suffix('s')?;
    let (whole, part) = text.split_once('.').unwrap_or((text, ""));
    let part = format!("{part:0<6}");
    let digits = part.len() == 6 && part.bytes().all(|byte| byte.is_ascii_digit());
    let whole: u64 = whole.parse().ok()?;
    digits
        .then(|| part.parse().ok())
        .flatten()
        .and_then(|part: u64| whole.checked_mul(SECOND_US).and_then(|whole| whole.checked_add(part)))
}

const SECOND_US: u64 = quorate_sim::runner::profile::SECOND_US;

/// The maximum number of initial nodes in a run.
const MAX_NODES: u64 = 5;
