//! A user's state machine on disk: a correct one passes, and one that saves too little fails.

use std::io;

use quorate_replica::state_machine::{Context, OnDisk, Snapshot, StateMachine, storage_failed};
use quorate_sim::Simulation;
use quorate_store::Table;

/// Counts how often each number was proposed, and replies with the count.
struct Tally {
    table: Table,
    /// A deliberate bug: a part of the state is in snapshots, but not in checkpoints.
    unsaved: Option<u64>,
}

impl StateMachine for Tally {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, _: &Context, number: u64) -> u64 {
        let key = format!("n{number}");
        let value = self.table.get(key.as_bytes()).unwrap_or_else(|error| storage_failed(error));
        let count = value
            .map_or(0, |value| u64::from_le_bytes(value[..].try_into().expect("eight bytes")))
            + 1;
        self.table.put(key.into(), count.to_le_bytes()[..].into());
        self.unsaved = self.unsaved.map(|commands| commands + 1);
        count
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        let table = self.table.snapshot();
        let unsaved = self.unsaved.unwrap_or(0);
        Box::new(move |out| table(out).and_then(|()| out.write_all(&unsaved.to_le_bytes())))
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        self.table.restore(source)?;
        let mut unsaved = [0; 8];
        source.read_exact(&mut unsaved)?;
        self.unsaved = self.unsaved.map(|_| u64::from_le_bytes(unsaved));
        Ok(())
    }

    fn on_disk(&mut self) -> Option<&mut dyn OnDisk> {
        Some(&mut self.table)
    }
}

fn simulation(unsaved: Option<u64>) -> Simulation<Tally> {
    let machine = move |store, cache_bytes| Tally {
        table: Table::new(store, cache_bytes).with_hashed_prefix(b'n'),
        unsaved,
    };
    Simulation::on_disk(machine, |rng| rng.below(8)).seconds(4)
}

#[test]
fn correct_machine_passes_through_checkpoints_and_restarts() {
    let report = simulation(None).seeds(1..=4).check();
    for counter in ["checkpoint taken", "start from a checkpoint"] {
        assert!(report.counters.contains_key(counter), "{counter}");
    }
}

#[test]
#[ignore = "needs a long run"]
fn state_that_no_checkpoint_saves_is_detected() {
    let failure = simulation(Some(0)).run().unwrap_err();
    assert!(failure.message.contains("every node has the same state"), "{failure}");
}
