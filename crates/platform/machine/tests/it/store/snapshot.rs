//! A snapshot contains the whole state, and a damaged snapshot is refused.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use quorate_machine::{Command, Filter, Limits, Registry, StorageChange, snapshot_totals};
use quorate_raft::types::EntryId;
use quorate_replica::state_machine::{Context, OnDisk, StateMachine};
use quorate_store::{MemoryStore, Reader, Slice};

use crate::support::{Driver, EPOCH};

fn full() -> Driver {
    let limits =
        Limits { max_rejections_per_instance: 2, event_block_bytes: 200, ..Limits::default() };
    let mut driver = Driver::new(limits);
    let job = |version: u64, extra: &str| {
        format!(
            "format = 1\nmachine = \"job\"\nversion = {version}\ninitial = \"A\"\n[states.A]\non.go = \"B\"\n[states.B]\n{extra}"
        )
    };
    driver.define(&job(1, ""));
    driver.line("create job/old");
    driver.define(&job(2, "on.back = \"A\"\n"));
    driver.actor = Some("ann".to_owned());
    for line in [
        "create job/new",
        "propose job/new go data={}",
        "propose job/new >B",
        "propose job/old nothing",
    ] {
        driver.line(line);
    }
    for _ in 0..4 {
        driver.line("propose job/new back");
        driver.line("propose job/new go");
        driver.line("propose job/new go");
    }
    driver.line("create lifecycle/x/y");
    driver
}

pub(crate) fn snapshot_bytes(registry: &Registry) -> Vec<u8> {
    let mut bytes = Vec::new();
    registry.snapshot(1)(&mut bytes).unwrap();
    bytes
}

/// Returns all entries of the table except for the statistics, which count rejected commands too.
/// The time and the index of the last entry do not show.
pub(crate) fn contents(registry: &Registry) -> Vec<(Slice, Slice)> {
    const STATISTICS: [&[u8]; 2] = [&[1, 3], &[32]];
    let store = MemoryStore::new();
    let mut copy = Registry::with_store(store.clone(), 0, Limits::default());
    copy.open(Path::new("")).unwrap();
    copy.restore(&mut &*snapshot_bytes(registry)).unwrap();
    // This is later than the entries of the tests, because the state remembers if time goes back.
    let context = Context::new(EntryId::new(1, u64::MAX), 3_600_000);
    copy.apply(&context.with_epoch(EPOCH), Command::Configure(StorageChange::default()));
    copy.checkpoint(EntryId::new(1, 1))().unwrap();
    let entries = store.range(&[1], &[u8::MAX]).map(Result::unwrap);
    entries.filter(|(key, _)| !STATISTICS.iter().any(|prefix| key.starts_with(prefix))).collect()
}

/// Dumps all machines, definitions, counts, instances and histories as text, so that tests can
/// compare two registries.
fn everything(registry: &Registry) -> String {
    let mut summary = format!("{:?}\n{:?}\n", registry.machines(), registry.storage_usage());
    for machine in registry.machines() {
        summary += &format!("{:?}\n", registry.count(&machine.machine));
        summary += &format!("{:?}\n", registry.statistics(&machine.machine, 0));
        for version in machine.versions {
            summary += &format!("{:?}\n", registry.definition(&machine.machine, Some(version)));
        }
        let rows = registry.list(&machine.machine, &Filter::default(), 100, None);
        summary += &format!("{rows:?}\n");
        for row in rows.into_iter().flat_map(|page| page.instances) {
            summary += &format!("{:?}\n", registry.instance(&machine.machine, &row.id));
            summary += &format!("{:?}\n", registry.history(&machine.machine, &row.id, None, 100));
        }
    }
    summary
}

#[test]
fn a_restored_registry_behaves_like_the_original() {
    let mut one = full();
    let bytes = snapshot_bytes(&one.registry);
    let mut other = Driver::new(Limits {
        max_rejections_per_instance: 2,
        event_block_bytes: 200,
        ..Limits::default()
    });
    other.line("create lifecycle/gone");
    other.registry.restore(&mut &bytes[..]).unwrap();
    assert_eq!(everything(&other.registry), everything(&one.registry));
    assert_eq!(snapshot_bytes(&other.registry), bytes);
    other.index = one.index;
    other.actor = one.actor.clone();
    for line in [
        "create job/new",
        "propose job/new back",
        "propose job/old go",
        "propose lifecycle/x/y start",
        "create job/n",
    ] {
        assert_eq!(one.line(line), other.line(line), "{line}");
    }
    assert_eq!(everything(&other.registry), everything(&one.registry));
}

#[test]
fn a_snapshot_is_not_touched_by_what_is_applied_after_it() {
    let mut driver = full();
    let before = snapshot_bytes(&driver.registry);
    let snapshot = driver.registry.snapshot(1);
    driver.line("propose job/new back");
    driver.line("create job/later");
    let mut written = Vec::new();
    snapshot(&mut written).unwrap();
    assert!(written == before, "the detached copy shows the moment it was taken");
    assert!(snapshot_bytes(&driver.registry) != before);
}

#[test]
fn totals_are_read_from_the_last_bytes() {
    let bytes = snapshot_bytes(&full().registry);
    assert_eq!(snapshot_totals(&bytes), Some((3, 3)));
    assert_eq!(snapshot_totals(&bytes[bytes.len() - 40..]), Some((3, 3)));
    assert_eq!(snapshot_totals(&snapshot_bytes(&Registry::new())), Some((1, 0)));
    assert_eq!(snapshot_totals(&bytes[..bytes.len() - 1]), None);
    assert_eq!(snapshot_totals(b""), None);
}

#[test]
fn restore_stops_at_the_end_record() {
    let bytes = [&snapshot_bytes(&full().registry)[..], b"what follows"].concat();
    let mut source = &bytes[..];
    Registry::new().restore(&mut source).unwrap();
    assert_eq!(source, b"what follows");
}

#[test]
fn the_snapshot_format_is_pinned() {
    use sha2::Digest;
    let digest = sha2::Sha256::digest(snapshot_bytes(&full().registry));
    assert_eq!(
        quorate_machine::Hash(digest.into()).to_string(),
        "64038cf28c312031a5e18038cdcfe34a6b83da40029d78d874f4471246c2987e",
        "the format has changed; see docs/internals/changing-formats.md"
    );
}

/// A node verifies the checksums of a snapshot before it restores it, so these bytes could come only
/// from a bug. `restore` must survive them, and a query may fail only by reporting that bug.
#[test]
#[ignore = "needs a long run"]
fn a_torn_snapshot_is_refused_and_a_flipped_bit_at_worst_breaks_an_invariant() {
    let bytes = snapshot_bytes(&full().registry);
    for end in 0..bytes.len() {
        assert!(Registry::new().restore(&mut &bytes[..end]).is_err(), "cut at {end}");
    }
    for at in 0..bytes.len() {
        for bit in [1, 8, 128] {
            let mut bytes = bytes.clone();
            bytes[at] ^= bit;
            let mut registry = Registry::new();
            if registry.restore(&mut &bytes[..]).is_ok()
                && let Err(panic) = catch_unwind(AssertUnwindSafe(|| everything(&registry)))
            {
                let message = panic.downcast_ref::<String>().map_or("", String::as_str);
                assert!(message.contains("breaks an invariant"), "bit {bit} at {at}: {message}");
            }
        }
    }
}

#[test]
fn every_type_of_context_value_survives_a_snapshot() {
    let mut driver = Driver::new(Limits::default());
    driver.define(
        r#"
        format = 1
        machine = "m"
        version = 1
        initial = "A"
        states.A.type = "final"
        [context]
        unset = { type = "int", optional = true }
        no = { type = "bool", default = false }
        zero = { type = "int", default = 0 }
        low = { type = "int", default = -9223372036854775808 }
        blank = { type = "string", default = "" }
        empty = { type = "list", items = "int", default = [] }
        bools = { type = "list", items = "bool", default = [false, true] }
        ints = { type = "list", items = "int", default = [0, -1] }
        strings = { type = "list", items = "string", default = ["", "é"] }
        "#,
    );
    driver.line("create m/1");
    let mut restored = Registry::new();
    restored.restore(&mut &snapshot_bytes(&driver.registry)[..]).unwrap();
    assert_eq!(restored.instance("m", "1").unwrap().context.len(), 8);
    assert_eq!(everything(&restored), everything(&driver.registry));
}
