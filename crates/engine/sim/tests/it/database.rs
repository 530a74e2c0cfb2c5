//! A state machine with a database of its own, and the mistakes that the simulator must find in it.

use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_replica::state_machine::{Context, Database, Snapshot, StateMachine};
use quorate_sim::Simulation;

#[derive(Copy, Clone, PartialEq)]
enum Mistake {
    CommitsInApply,
    CommitsOnlyWhenDropped,
    KeepsItsSumWhenReplaced,
    ReadsItsSnapshotLate,
}

/// A sum in a file. Its replies say nothing, so only its snapshots can show a mistake.
struct Sum {
    path: PathBuf,
    sum: u64,
    record: Vec<u8>,
    mistake: Option<Mistake>,
}

impl Sum {
    fn save(&self) -> io::Result<()> {
        fs::write(&self.path, [&self.sum.to_le_bytes()[..], &self.record].concat())
    }
}

fn load(path: &Path) -> (u64, Vec<u8>) {
    let bytes = fs::read(path).unwrap_or_default();
    let parts = bytes.split_first_chunk();
    parts.map(|(sum, record)| (u64::from_le_bytes(*sum), record.to_vec())).unwrap_or_default()
}

impl Database for Sum {
    fn open(&mut self, directory: &Path) -> io::Result<Option<Vec<u8>>> {
        self.path = directory.join("sum");
        if self.mistake == Some(Mistake::KeepsItsSumWhenReplaced) && !self.path.exists() {
            return Ok(None);
        }
        (self.sum, self.record) = load(&self.path);
        Ok(Some(self.record.clone()).filter(|record| !record.is_empty()))
    }

    fn commit(&mut self, record: &[u8]) -> io::Result<()> {
        self.record = record.to_vec();
        if self.mistake == Some(Mistake::CommitsOnlyWhenDropped) { Ok(()) } else { self.save() }
    }
}

impl Drop for Sum {
    fn drop(&mut self) {
        if self.mistake == Some(Mistake::CommitsOnlyWhenDropped) {
            let _ = self.save();
        }
    }
}

impl StateMachine for Sum {
    type Command = u64;
    type Reply = ();

    fn apply(&mut self, _: &Context, amount: u64) {
        self.sum += amount;
        if self.mistake == Some(Mistake::CommitsInApply) {
            self.save().expect("the file can be written");
        }
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        if self.mistake == Some(Mistake::ReadsItsSnapshotLate) {
            let path = self.path.clone();
            return Box::new(move |out| write!(out, "{}", load(&path).0));
        }
        let sum = self.sum;
        assert!(self.mistake.is_some() || sum == load(&self.path).0, "nothing is uncommitted");
        Box::new(move |out| write!(out, "{sum}"))
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        // Like an insert of rows, this relies on an empty database.
        self.sum += io::read_to_string(source)?.parse::<u64>().map_err(io::Error::other)?;
        Ok(())
    }

    fn database(&mut self) -> Option<&mut dyn Database> {
        Some(self)
    }
}

fn simulation(mistake: Option<Mistake>) -> Simulation<Sum> {
    let machine = move || Sum { path: PathBuf::new(), sum: 0, record: Vec::new(), mistake };
    Simulation::new(machine, |rng| 1 + rng.below(8)).seconds(4)
}

#[test]
#[ignore = "needs a long run"]
fn a_correct_database_passes_through_commits_restarts_and_snapshots() {
    let report = simulation(None).seeds(57..=62).check();
    for counter in ["checkpoint taken", "start from a checkpoint", "state: snapshot installed"] {
        assert!(report.counters.contains_key(counter), "{counter}");
    }
}

#[test]
#[ignore = "needs a long run"]
fn the_mistakes_of_a_database_are_detected() {
    for (mistake, rule) in [
        (Mistake::CommitsInApply, "the same state"),
        (Mistake::CommitsOnlyWhenDropped, "the record of the last commit"),
        (Mistake::KeepsItsSumWhenReplaced, "the same state"),
        (Mistake::ReadsItsSnapshotLate, "a snapshot does not see later commits"),
    ] {
        let failure = simulation(Some(mistake)).run().unwrap_err();
        assert!(failure.message.contains(rule), "{failure}");
    }
}
