//! The description of a simulator run: a seed, and optional overrides of the settings that the seed
//! chooses.
//!
//! It is parsed from and displayed as command-line options, so a failure report or a corpus file
//! can be pasted into a shell.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use anyhow::{Context, ensure};
use clap::{Parser, value_parser};
use quorate_sim::runner::profile::{Profile, SECOND_US};
use quorate_sim::world::trace::TraceMode;
use quorate_sim::world::{SelfTest, World};
use quorate_swarm::cluster;
use quorate_swarm::setup::{Scope, Setup};

use crate::knobs::{KNOBS, Knob};

/// The seed and the options that reproduce a run.
#[derive(Clone, PartialEq, Eq, Default, Debug, Parser)]
pub struct RunConfig {
    /// The seed, which determines every setting that is not overridden
    #[arg(long)]
    pub seed: u64,
    /// Use the standard profile: five nodes, 200 responses and one fault per second
    #[arg(long)]
    pub standard: bool,
    /// Keep the state on disk, which half of the seeds do anyway
    #[arg(long)]
    pub on_disk: bool,
    /// Draw all commands and all keys, even those that loop or make the cluster refuse writes
    #[arg(long)]
    pub swarm: bool,
    /// Number of initial nodes
    #[arg(long, value_parser = value_parser!(u64).range(1..=5))]
    pub nodes: Option<u64>,
    /// Number of clients
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    pub clients: Option<u32>,
    /// Maximum number of operations per client
    #[arg(long)]
    pub operations: Option<u64>,
    /// Length of the fault phase in virtual time, such as 12.5s
    #[arg(long = "until", value_name = "DURATION", value_parser = parse_micros)]
    pub until_us: Option<u64>,
    /// Keep only these knobs at their random values (comma-separated, or "none")
    #[arg(long, value_name = "NAMES", value_parser = parse_knobs)]
    pub knobs: Option<BTreeSet<&'static str>>,
    /// Inject only the faults with these numbers (comma-separated, or "none")
    #[arg(long, value_name = "NUMBERS", value_parser = parse_numbers)]
    pub only: Option<BTreeSet<u64>>,
    /// Fail at the fifth fault to test the reporting (panic, safety or liveness)
    #[arg(long, value_name = "KIND", value_parser = parse_self_test)]
    pub self_test: Option<SelfTest>,
}

impl RunConfig {
    /// The run of `seed`, without overrides.
    pub fn new(seed: u64) -> RunConfig {
        RunConfig { seed, ..RunConfig::default() }
    }

    /// The settings of the run.
    pub fn profile(&self) -> Profile {
        let mut profile =
            if self.standard { Profile::standard(self.seed) } else { Profile::draw(self.seed) };
        if let Some(kept) = &self.knobs {
            for knob in KNOBS.into_iter().filter(|knob| !kept.contains(knob.name)) {
                knob.reset(&mut profile);
            }
        }
        profile.limits.on_disk |= self.on_disk;
        profile.nodes = self.nodes.unwrap_or(profile.nodes);
        profile.clients = self.clients.unwrap_or(profile.clients);
        profile.faulty_us = self.until_us.unwrap_or(profile.faulty_us);
        profile.max_operations = self.operations.unwrap_or(profile.max_operations);
        profile
    }

    /// The names of the [knobs](crate::knobs) that differ from their defaults.
    pub fn changed_knobs(&self) -> Vec<&'static str> {
        let profile = self.profile();
        KNOBS.into_iter().filter(|knob| knob.is_changed(&profile)).map(|knob| knob.name).collect()
    }

    /// What the generator of definitions and commands may draw.
    pub fn scope(&self) -> Scope {
        if self.swarm { Scope::Small } else { Scope::Steady }
    }

    /// Builds the simulation, ready to run.
    pub fn world(&self, trace: TraceMode) -> World {
        let setup = Setup::draw(self.seed, self.scope());
        let world =
            cluster::world(self.seed, setup, self.profile(), trace).with_self_test(self.self_test);
        match &self.only {
            Some(only) => world.with_faults(self.seed, only.clone()),
            None => world,
        }
    }

    /// The shell command that executes `subcommand` for this run.
    pub fn command(&self, subcommand: &str) -> String {
        format!("cargo verify {subcommand} {self}")
    }
}

impl FromStr for RunConfig {
    type Err = clap::Error;

    fn from_str(options: &str) -> Result<RunConfig, clap::Error> {
        RunConfig::try_parse_from(std::iter::once("run").chain(options.split_whitespace()))
    }
}

impl fmt::Display for RunConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "--seed {}", self.seed)?;
        if self.standard {
            f.write_str(" --standard")?;
        }
        if self.on_disk {
            f.write_str(" --on-disk")?;
        }
        if self.swarm {
            f.write_str(" --swarm")?;
        }
        let options = [
            ("nodes", self.nodes.map(|nodes| nodes.to_string())),
            ("clients", self.clients.map(|clients| clients.to_string())),
            ("operations", self.operations.map(|operations| operations.to_string())),
            ("until", self.until_us.map(format_micros)),
            ("knobs", self.knobs.as_ref().map(format_list)),
            ("only", self.only.as_ref().map(format_list)),
            ("self-test", self.self_test.map(|kind| kind.name().to_owned())),
        ];
        for (name, value) in options {
            if let Some(value) = value {
                write!(f, " --{name} {value}")?;
            }
        }
        Ok(())
    }
}

fn format_list(items: &BTreeSet<impl ToString>) -> String {
    if items.is_empty() {
        return "none".into();
    }
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').filter(|item| !item.is_empty() && *item != "none")
}

fn format_micros(us: u64) -> String {
    let seconds = format!("{}.{:06}", us / SECOND_US, us % SECOND_US);
    format!("{}s", seconds.trim_end_matches('0').trim_end_matches('.'))
}

fn parse_micros(text: &str) -> anyhow::Result<u64> {
    let duration = humantime::parse_duration(text)?;
    ensure!(
        duration.subsec_nanos().is_multiple_of(1000),
        "virtual time has microsecond resolution"
    );
    Ok(duration.as_micros().try_into()?)
}

fn parse_knobs(text: &str) -> anyhow::Result<BTreeSet<&'static str>> {
    split_list(text)
        .map(|name| Ok(Knob::named(name).with_context(|| format!("unknown knob {name}"))?.name))
        .collect()
}

fn parse_numbers(text: &str) -> Result<BTreeSet<u64>, std::num::ParseIntError> {
    split_list(text).map(str::parse).collect()
}

fn parse_self_test(name: &str) -> anyhow::Result<SelfTest> {
    SelfTest::named(name).context("expected panic, safety or liveness")
}
