//! A check of the table's cache of empty key ranges.
//!
//! Real data seldom returns to a key that was deleted, so a stale gap in that cache rarely hides
//! anything. The ledger therefore keeps a *token*: one key out of a few, which moves at each
//! checkpoint. Soon all other keys are known gaps, and an install puts the token into one of them.

use std::io;

use quorate_store::{Slice, Table};

/// The keys of the token lie between these two.
const FROM: &[u8] = b"r";
const TO: &[u8] = b"s";
const PLACES: u64 = 16;

fn key(fingerprint: u64) -> Slice {
    [FROM, &(fingerprint % PLACES).to_be_bytes()].concat().into()
}

fn find(table: &Table) -> io::Result<Vec<Slice>> {
    table.range(FROM, TO).map(|entry| entry.map(|(key, _)| key)).collect()
}

/// Moves the token to the position for a state with this fingerprint.
pub(super) fn advance(table: &mut Table, fingerprint: u64) {
    for key in find(table).expect("no fault hits these keys") {
        table.delete(key);
    }
    table.put(key(fingerprint), Slice::default());
    check(table, fingerprint);
}

/// Replaces the contents of `table` by a snapshot that has only the token.
pub(super) fn restore(table: &mut Table, fingerprint: u64) -> io::Result<()> {
    let mut source = Table::in_memory();
    source.put(key(fingerprint), Slice::default());
    let mut snapshot = Vec::new();
    source.snapshot()(&mut snapshot)?;
    table.restore(&mut snapshot.as_slice())?;
    check(table, fingerprint);
    Ok(())
}

/// Checks that the token is at the position for a state with this fingerprint, and nowhere else.
pub(super) fn check(table: &Table, fingerprint: u64) {
    let found = find(table).expect("no fault hits these keys");
    assert_eq!(found, [key(fingerprint)], "a range of a table has exactly its keys");
}
