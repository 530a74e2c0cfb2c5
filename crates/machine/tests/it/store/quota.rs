//! Above the quota, new work is rejected and existing work can finish.

use quorate_machine::{Command, Limits};

use crate::apply::contexts::{MINUTE_MS, ORDER, create, delete, driver};
use crate::support::Driver;

const CUSTOMER: &str = r#"{"customer":"c1"}"#;
const LOOP: &str = r#"
    format = 1
    machine = "loop"
    version = 1
    initial = "A"
    states.A = { timeout = "1ms", onTimeout = "A", on.end = "B" }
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
    let (empty, created) = (driver.registry.storage().used_bytes, fill(&mut driver));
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
    assert_eq!((driver.registry.instances(), driver.registry.storage().used_bytes), (0, empty));
    assert!(create(&mut driver, "more", CUSTOMER).starts_with("created"));
}

#[test]
fn beyond_the_headroom_instances_can_only_finish() {
    let mut driver = driver();
    driver.set_quota(20_000);
    fill(&mut driver);
    let pay = |driver: &mut Driver, id| {
        driver.line(&format!(r#"propose order/{id} pay data={{"amount":9}}"#))
    };
    let paid = (0..50).take_while(|id| pay(&mut driver, *id).starts_with("New -pay->")).count();
    let used = driver.registry.storage().used_bytes;
    assert!((22_000..22_200).contains(&used), "{paid} payments, {used} bytes");
    assert!(pay(&mut driver, 49).starts_with("quota_exceeded"));
    assert!(driver.line("propose order/49 ship").starts_with("no_transition"));
    assert_eq!(driver.registry.storage().used_bytes, used, "rejections are not recorded");
    assert!(driver.line("propose order/49 cancel").starts_with("New -cancel->"));
    assert!(driver.line("propose order/48 !Paid").starts_with("New -(force)->"));
    driver.clock_offset_ms += 60 * MINUTE_MS;
    driver.fire_timeouts();
    assert_eq!(driver.registry.count("order").unwrap().states["New"], 0);
}

/// The proposers of one machine must not be able to stop all other machines.
#[test]
fn a_small_machine_can_use_the_reserve_when_another_has_filled_the_cluster() {
    let mut driver = Driver::new(Limits::default());
    driver.define(ORDER);
    driver.set_quota(500_000);
    fill(&mut driver);
    let created = |id: &u32| driver.line(&format!("create lifecycle/{id}")).starts_with("created");
    assert_eq!((0..100).take_while(created).count(), 3, "until it has a thousandth of the quota");
    driver.apply(&Command::Delete {
        machine: "lifecycle".into(),
        id: "0".into(),
        force: true,
        etag: None,
    });
    driver.set_quota(400_000);
    assert!(driver.line("create lifecycle/0").starts_with("quota_exceeded"));
}

/// Regression test: final transitions stored any amount of data, which took the state to 18 times
/// the quota.
#[test]
fn beyond_the_headroom_an_instance_finishes_only_with_little_data() {
    let mut driver = Driver::new(Limits::default());
    driver.define(LOOP);
    driver.line("create loop/1");
    driver.set_quota(1);
    let end =
        |bytes: usize| format!(r#"propose loop/1 end data={{"a":"{}"}}"#, "x".repeat(bytes - 8));
    assert!(driver.line(&end(1_025)).starts_with("quota_exceeded"));
    assert!(driver.line(&end(1_024)).starts_with("A -end->"));
}

/// Regression test: a timeout of 1 ms that leads back to its state filled the disk.
#[test]
fn beyond_the_headroom_timeouts_follow_each_other_slowly() {
    let mut driver = Driver::new(Limits::default());
    driver.define(LOOP);
    driver.line("create loop/1");
    for (quota, interval_ms) in [(u64::MAX, 1), (1, MINUTE_MS)] {
        driver.set_quota(quota);
        assert!(driver.line("propose loop/1 unknown").starts_with("unknown_event"));
        let instance = driver.registry.instance("loop", "1").unwrap();
        assert_eq!(instance.deadline_ms, Some(driver.now_ms() + interval_ms));
    }
}
