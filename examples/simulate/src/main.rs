//! A job queue with a bug that no single-node test can find, and the simulator finding it.
//!
//! Run it with `cargo run --release -p simulate`.

#[cfg(test)]
mod upgrade;

use std::collections::{BTreeMap, HashSet};
use std::{io, time::Instant};

use quorate::{Context, Json, Snapshot, StateMachine};
use quorate_sim::{Rng, Simulation};
use serde::{Deserialize, Serialize};

/// The waiting jobs, and the job that each worker has taken.
struct Queue {
    waiting: HashSet<u64>,
    working: BTreeMap<u64, u64>,
    choose: Choose,
}

/// Selects one of the waiting jobs for a worker.
type Choose = fn(&HashSet<u64>) -> Option<u64>;

/// The bug: every `HashSet` has its own iteration order, so nodes pick different jobs for the same
/// worker.
fn any(waiting: &HashSet<u64>) -> Option<u64> {
    waiting.iter().next().copied()
}

/// The fix: every node picks the lowest job number.
fn lowest(waiting: &HashSet<u64>) -> Option<u64> {
    waiting.iter().min().copied()
}

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Add { job: u64 },
    Take { worker: u64 },
    Finish { worker: u64 },
}

impl StateMachine for Queue {
    type Command = Json<Command>;
    type Reply = String;

    fn apply(&mut self, _: &Context, Json(command): Json<Command>) -> String {
        match command {
            Command::Add { job } if self.working.values().any(|taken| *taken == job) => {
                "in progress".into()
            }
            Command::Add { job } => {
                if self.waiting.insert(job) { "queued" } else { "already queued" }.into()
            }
            Command::Take { worker } if self.working.contains_key(&worker) => {
                "worker is busy".into()
            }
            Command::Take { worker } => {
                let Some(job) = (self.choose)(&self.waiting) else {
                    return "queue is empty".into();
                };
                self.waiting.remove(&job);
                self.working.insert(worker, job);
                format!("job {job}")
            }
            Command::Finish { worker } => self
                .working
                .remove(&worker)
                .map_or("worker is idle".into(), |job| format!("finished {job}")),
        }
    }

    /// Writes the state as pairs of numbers: `[0, job]` for a waiting job, and `[worker, job]` for
    /// a job that a worker has taken. The pairs are sorted, so that equal states have equal
    /// snapshots.
    fn snapshot(&self, _level: u16) -> Snapshot {
        let working = self.working.iter().map(|(worker, job)| [*worker, *job]);
        let mut pairs: Vec<[u64; 2]> =
            self.waiting.iter().map(|job| [0, *job]).chain(working).collect();
        pairs.sort_unstable();
        Box::new(move |out| {
            pairs.iter().flatten().try_for_each(|number| out.write_all(&number.to_le_bytes()))
        })
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        *self = queue(self.choose);
        let mut bytes = Vec::new();
        source.read_to_end(&mut bytes)?;
        for pair in bytes.chunks_exact(16) {
            let [worker, job] = [&pair[..8], &pair[8..]]
                .map(|half| u64::from_le_bytes(half.try_into().expect("8 bytes")));
            if worker == 0 {
                self.waiting.insert(job);
            } else {
                self.working.insert(worker, job);
            }
        }
        Ok(())
    }
}

fn queue(choose: Choose) -> Queue {
    Queue { waiting: HashSet::new(), working: BTreeMap::new(), choose }
}

/// Defines the simulation: how to create the state machine, how to generate a random command, and
/// an invariant that must always hold.
fn simulation(choose: Choose) -> Simulation<Queue> {
    let random_command = |rng: &mut Rng| {
        Json(match rng.below(4) {
            0 | 1 => Command::Add { job: rng.between(1, 100) },
            2 => Command::Take { worker: rng.between(1, 5) },
            _ => Command::Finish { worker: rng.between(1, 5) },
        })
    };
    Simulation::new(move || queue(choose), random_command).invariant(|queue| {
        let duplicate = queue.working.values().find(|job| queue.waiting.contains(job));
        duplicate
            .map_or(Ok(()), |job| Err(format!("job {job} is both queued and in progress").into()))
    })
}

fn main() {
    let start = Instant::now();
    println!("== A queue that takes the next job from a HashSet\n");
    let failure = simulation(any).run().expect_err("nodes diverge as soon as two jobs are queued");
    println!(
        "{failure}\n\nfound in {} ms\n\n== The same queue, taking the lowest job\n",
        start.elapsed().as_millis()
    );
    let report = simulation(lowest).seeds(1..=40).check();
    for fault in
        ["kill", "power loss", "power loss of all", "partition", "message lost", "disk stall"]
    {
        println!("{:>9} x {fault}", report.counters.get(fault).unwrap_or(&0));
    }
    println!("\ntotal: {} ms", start.elapsed().as_millis());
}

#[cfg(test)]
mod tests {
    use super::{Command, Json, Rng, Simulation, lowest, queue};

    #[test]
    fn the_queue_is_deterministic() {
        let command = |rng: &mut Rng| match rng.below(2) {
            0 => Json(Command::Add { job: rng.between(1, 100) }),
            _ => Json(Command::Take { worker: rng.between(1, 5) }),
        };
        Simulation::new(|| queue(lowest), command).seeds(1..=2).check();
    }

    #[test]
    #[should_panic(expected = "every node gives the same reply")]
    fn hash_set_order_makes_nodes_diverge() {
        super::simulation(super::any).check();
    }

    #[test]
    fn lowest_job_is_deterministic() {
        super::simulation(super::lowest).seeds(1..=6).check();
    }
}
