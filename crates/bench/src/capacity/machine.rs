//! Measures declared state machines: the memory per instance, the duration of a transition and of a
//! restart, and how long proposals wait while many timeouts expire.

use std::hint::black_box;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use quorate::{Context, EntryId, Index, Node, StateMachine, Term};
use quorate_machine::{Command, Expect, Format, ProposeCommand, Registry, Reply, Trigger, parse};

use crate::harness::runtime;

#[derive(Args, Clone)]
pub(crate) struct MachineArgs {
    /// Number of instances to create
    #[arg(long, default_value_t = 1_000_000)]
    instances: u64,
    /// Number of timeouts that expire at the same time
    #[arg(long, default_value_t = 100_000)]
    timeouts: u64,
    /// Directory in which to create the nodes' temporary data
    #[arg(long, default_value = ".")]
    pub(crate) dir: PathBuf,
}

/// A machine with three context fields, a guard and timeouts.
const JOB: &str = r#"
format = 1
machine = "job"
version = 1
initial = "Queued"
[context]
owner = { type = "string" }
size = { type = "int", min = 0 }
tries = { type = "int", default = 0 }
[events.start]
payload.size = { type = "int" }
[states.Queued]
on.start = { target = "Running", guard = "event.size >= ctx.size && ctx.tries < 1000", assign.tries = "ctx.tries + 1" }
timeout = "30d"
onTimeout = "Running"
[states.Running]
on.stop = "Queued"
timeout = "30d"
onTimeout = "Queued"
"#;

/// Measures the state machine (`Registry`) alone, without consensus, and then in a single node.
pub(crate) fn measure(args: &MachineArgs, dir: &Path) -> Result<()> {
    let mut standalone = Standalone { registry: Registry::new(), index: 0 };
    standalone.apply(define(JOB)?);
    let before = memory_bytes()?;
    let started = Instant::now();
    for number in 0..args.instances {
        standalone.apply(create("job", number));
    }
    let elapsed = started.elapsed();
    let memory = memory_bytes()?.saturating_sub(before);
    println!("{} instances with three values and a timeout", args.instances);
    println!(
        "{:>9} bytes of memory per instance (the registry estimates {})",
        memory / args.instances,
        { standalone.registry.bytes() / args.instances }
    );
    println!("{:>9.2} us per creation", micros_each(elapsed, args.instances));

    let what =
        [("start", "with payload, guard, assignment and timeout"), ("stop", "with a timeout")];
    // The first round is a warm-up: it allocates the memory for the histories of the instances.
    for round in 0..2 {
        for (event, what) in what {
            let data = (event == "start").then_some(r#"{"size":7}"#);
            let count = args.instances.min(MAX_TRANSITIONS);
            // Visit the instances in a scattered order: neighbours in the map would already be in
            // the CPU cache.
            let proposals: Vec<Command> = (0..count)
                .map(|number| propose(number.wrapping_mul(7_919) % args.instances, event, data))
                .collect();
            let started = Instant::now();
            for proposal in proposals {
                standalone.apply(proposal);
            }
            if round == 1 {
                println!("{:>9.2} us per transition {what}", micros_each(started.elapsed(), count));
            }
        }
    }
    restart(&standalone.registry)?;
    drop(standalone);
    let runtime = runtime()?;
    runtime.block_on(timeouts(args, dir))
}

/// Measures the time to write a snapshot of `registry` and to restore it, as a restart does.
fn restart(registry: &Registry) -> Result<()> {
    let started = Instant::now();
    let write = registry.snapshot(registry.max_feature_level());
    let pause = started.elapsed();
    let mut bytes = Vec::new();
    write(&mut bytes)?;
    let written = started.elapsed();
    let started = Instant::now();
    let mut restored = Registry::new();
    restored.restore(&mut &bytes[..])?;
    let elapsed = started.elapsed();
    ensure!(
        restored.instances() == registry.instances(),
        "the restored registry is missing instances"
    );
    println!(
        "{:>9.2} ms pause for a snapshot, {:.2} s to write its {} MB",
        pause.as_secs_f64() * 1e3,
        { written.as_secs_f64() },
        bytes.len() >> 20
    );
    println!("{:>9.2} s to restore it", elapsed.as_secs_f64());
    Ok(())
}

/// Measures the latency of sequential proposals to one node while the timeouts of many instances
/// expire at once.
async fn timeouts(args: &MachineArgs, dir: &Path) -> Result<()> {
    let node = Node::builder(dir).start(Registry::new()).await?;
    node.ready().await?;
    let now_ms = u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?;
    // Use an absolute deadline, so that the timeouts of all state machine instances expire
    // together.
    let deadline_ms = now_ms + PREPARATION_MS;
    node.propose(define(&JOB.replacen(
        "timeout = \"30d\"",
        &format!("timeout = \"{deadline_ms} - now\""),
        1,
    ))?)
    .await?;
    let tasks: Vec<_> = (0..CREATORS)
        .map(|first| {
            let (node, count) = (node.clone(), args.timeouts);
            tokio::spawn(async move {
                for number in (first..count).step_by(usize::try_from(CREATORS)?) {
                    node.propose(create("job", number)).await?;
                }
                anyhow::Ok(())
            })
        })
        .collect();
    for task in tasks {
        task.await.context("a creator panicked")??;
    }
    node.propose(create("lifecycle", 0)).await?;
    let mut latencies = [Vec::new(), Vec::new()];
    let mut waiting = args.timeouts;
    for event in ["start", "stop", "reset"].iter().cycle() {
        let started = Instant::now();
        let proposal = Command::Propose(ProposeCommand {
            machine: "lifecycle".into(),
            ..proposal(0, event, None)
        });
        ensure!(
            matches!(node.propose(proposal).await?, Reply::Committed(_)),
            "the proposal was not committed"
        );
        let elapsed = started.elapsed();
        let queued = node
            .read_stale(|registry| registry.count("job").map(|count| count.states["Queued"]))
            .await?;
        let left = queued.value.context("the machine is missing")?;
        if left < args.timeouts {
            latencies[1].push(elapsed);
        } else {
            latencies[0].push(elapsed);
        }
        if left == 0 {
            break;
        }
        waiting = left;
    }
    node.stop().await?;
    ensure!(
        waiting > 0 && !latencies[0].is_empty(),
        "the timeouts fired before the measurement began"
    );
    for (latencies, when) in latencies.iter_mut().zip(["before", "while"]) {
        latencies.sort_unstable();
        let at = |share: usize| latencies[(latencies.len() - 1) * share / 100].as_secs_f64() * 1e3;
        println!(
            "{:>9.2} ms per proposal {when} {} timeouts fire; p99 {:.2} ms ({} proposals)",
            at(50),
            args.timeouts,
            at(99),
            latencies.len()
        );
    }
    Ok(())
}

/// A registry that is driven directly, without a node.
struct Standalone {
    registry: Registry,
    index: u64,
}

impl Standalone {
    fn apply(&mut self, command: Command) {
        self.index += 1;
        let context = Context::new(
            EntryId { term: Term(1), index: Index(self.index) },
            1_700_000_000_000 + self.index / 100,
        )
        .with_level(self.registry.max_feature_level());
        let reply = black_box(self.registry.apply(&context, command));
        assert!(!matches!(reply, Reply::Rejected(_)), "{reply:?}");
    }
}

fn define(text: &str) -> Result<Command> {
    let definition = parse(text, Format::Toml).definition.context("the definition is invalid")?;
    Ok(Command::Define {
        canonical_json: definition.canonical_json().to_owned(),
        hash: definition.hash(),
    })
}

fn create(machine: &str, number: u64) -> Command {
    let context = (machine == "job")
        .then(|| format!(r#"{{"owner":"customer-{}","size":7}}"#, number % 1_000));
    Command::Create { machine: machine.to_owned(), id: number.to_string(), context }
}

fn propose(number: u64, event: &str, data: Option<&str>) -> Command {
    Command::Propose(proposal(number, event, data))
}

fn proposal(number: u64, event: &str, data: Option<&str>) -> ProposeCommand {
    ProposeCommand {
        machine: "job".to_owned(),
        id: number.to_string(),
        trigger: Trigger::Event(event.to_owned()),
        data: data.map(str::to_owned),
        expect: Expect::default(),
        roles: None,
    }
}

/// Returns the resident memory of this process, in bytes.
fn memory_bytes() -> Result<u64> {
    let pages = std::fs::read_to_string("/proc/self/statm")?;
    let resident: u64 = pages.split(' ').nth(1).context("statm has a second number")?.parse()?;
    Ok(resident * rustix::param::page_size() as u64)
}

fn micros_each(elapsed: Duration, count: u64) -> f64 {
    elapsed.as_secs_f64() * 1e6 / count as f64
}

/// More transitions would take longer and give the same result.
const MAX_TRANSITIONS: u64 = 300_000;
/// How long the instances have to be created before their timeouts expire.
const PREPARATION_MS: u64 = 20_000;
/// The number of state machine instances that are created concurrently.
const CREATORS: u64 = 1_000;
