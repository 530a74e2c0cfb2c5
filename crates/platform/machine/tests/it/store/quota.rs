//! Above the quota, new work is rejected and existing work can finish.

use quorate_machine::Limits;

use crate::apply::contexts::{MINUTE_MS, ORDER, create, delete, driver};
use crate::support::Driver;

const CUSTOMER: &str = r#"{"customer":"c1"}"#;
const LOOP: &str = r#"
    format = 1
    machine = "loop"
    version = 1
    initial = "A"
    states.A = { timeout = "1d", onTimeout = "A", on.end = "B", on.again = "A" }
    states.B.type = "final"
"#;

/// Creates orders until the quota is reached, and returns their number.
fn fill(driver: &mut Driver) -> usize {
    let created = |id: &usize| create(driver, &id.to_string(), CUSTOMER).starts_with("created");
    (0..10_000).take_while(created).count()
}

#[test]
fn the_quota_stops_new_work_until_instances_are_deleted() {
    let mut driver = driver();
    driver.set_quota(20_000);
    let empty = driver.registry.storage_usage().used_bytes;
    let created = fill(&mut driver);
    assert!((50..100).contains(&created), "{created}");
    let rejected = create(&mut driver, "more", CUSTOMER);
    assert!(
        rejected.starts_with("quota_exceeded: the storage quota is exceeded (20"),
        "{rejected}"
    );
    let second = ORDER.replace("version = 1", "version = 2");
    assert_eq!(driver.define(&second), "order 2: limit of 20000 bytes reached");
    for id in 0..created {
        assert!(driver.line(&format!("propose order/{id} cancel")).starts_with("New -cancel->"));
        delete(&mut driver, &id.to_string(), false);
    }
    assert_eq!(
        (driver.registry.instances(), driver.registry.storage_usage().used_bytes),
        (0, empty)
    );
    assert!(create(&mut driver, "more", CUSTOMER).starts_with("created"));
}

#[test]
fn above_the_quota_instances_can_finish_in_several_steps() {
    let mut driver = driver();
    driver.set_quota(20_000);
    fill(&mut driver);
    driver.set_quota(1);
    let used = driver.registry.storage_usage().used_bytes;
    assert!(driver.line("propose order/0 ship").starts_with("no_transition"));
    assert_eq!(driver.registry.storage_usage().used_bytes, used, "rejections are not recorded");
    assert!(driver.line(r#"propose order/0 pay data={"amount":9}"#).starts_with("New -pay->"));
    assert!(driver.line("propose order/0 pack").starts_with("Paid -pack->"));
    assert!(driver.line("propose order/0 ship").starts_with("Packing -ship->"));
    assert!(driver.line("create lifecycle/0").starts_with("quota_exceeded"), "in any machine");
    driver.clock_offset_ms += 60 * MINUTE_MS;
    driver.fire_timeouts();
    assert_eq!(driver.registry.count("order").unwrap().states["New"], 0);
}

#[test]
fn above_the_quota_a_loop_of_proposals_takes_one_step_a_minute() {
    let mut driver = Driver::new(Limits::default());
    driver.define(LOOP);
    driver.line("create loop/1");
    let laps = |driver: &mut Driver| {
        (0..10)
            .take_while(|_| driver.line("propose loop/1 again").starts_with("A -again->"))
            .count()
    };
    for (quota, expected) in [(1, 2), (u64::MAX, 10), (1, 2)] {
        driver.set_quota(quota);
        assert_eq!(laps(&mut driver), expected, "as many as there are states");
    }
    assert!(driver.line("propose loop/1 again").starts_with("quota_exceeded"));
    // A loop that counts, such as one that collects approvals, must still be able to end.
    driver.clock_offset_ms += MINUTE_MS;
    assert_eq!(laps(&mut driver), 1);
    assert!(driver.line("propose loop/1 !A").starts_with("A -(force)->"));
    assert!(driver.line("propose loop/1 end").starts_with("A -end->"));
}
