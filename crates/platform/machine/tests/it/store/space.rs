//! The event log stays in proportion to the feed and the histories, which are what an operator sees.

use quorate_machine::{Command, Limits, Reply, StorageChange};
use serde_json::json;

use crate::support::Driver;

const DOCUMENT: &str = r#"
    format = 1
    machine = "doc"
    version = 1
    initial = "A"
    context.body = { type = "string" }
    events.note.payload.text = { type = "string" }
    states.A.on.note = "A"
"#;

fn set_feed(driver: &mut Driver, bytes: u64) {
    let change = StorageChange { feed_max_bytes: Some(bytes), ..StorageChange::default() };
    driver.apply(&Command::Configure(change));
}

/// Large events may leave the feed before or after they leave their history. The small events that
/// have deleted or displaced them stay in the feed, and must not keep them.
#[test]
#[ignore = "needs a long run"]
fn the_log_has_at_most_a_third_more_than_the_feed_and_the_histories() {
    for seed in 0..24 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut driver = Driver::new(Limits { event_block_bytes: 2_000, ..Limits::default() });
        let history = [1, 3, 100][random.usize(..3)];
        driver.define(&format!("history = {history}\n{DOCUMENT}"));
        // An event in the feed needs the large context that it refers to, so those receive no
        // events.
        let has_large_context = seed % 3 == 0;
        let shrinks_at = random.usize(..5);
        for phase in 0..5 {
            if phase == shrinks_at {
                set_feed(&mut driver, random.u64(15_000..40_000));
            }
            let percent = if phase == 0 { 100 } else { random.u8(50..=100) };
            for id in (0..60).map(|id: u32| id.to_string()) {
                let large = "x".repeat(random.usize(2_000..10_000));
                let machine = "doc".into();
                match phase {
                    _ if random.u8(..100) >= percent => {}
                    0 => {
                        let body = if has_large_context { &large } else { "" };
                        let context = Some(json!({ "body": body }).to_string());
                        let reply = driver.apply(&Command::Create { machine, id, context });
                        assert!(matches!(reply, Reply::Created(_)));
                    }
                    1 | 2 if !has_large_context => {
                        let data = json!({ "text": if phase == 1 { &large } else { "" } });
                        let reply = driver.line(&format!("propose doc/{id} note data={data}"));
                        assert!(reply.starts_with("A -"), "{reply}");
                    }
                    3 => drop(driver.delete("doc", &id, true)),
                    _ => {}
                }
            }
            driver.fire_timeouts();
            let usage = driver.registry.storage_usage();
            let shown = usage.used_bytes + usage.feed_bytes;
            let stored = driver.registry.event_log_bytes();
            assert!(stored <= shown * 4 / 3, "seed {seed}, phase {phase}: {stored} for {shown}");
        }
    }
}
