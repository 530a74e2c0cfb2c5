//! Above the quota, new work is rejected and existing work can finish.

use quorate_machine::{Command, Limits};

use crate::apply::contexts::{MINUTE_MS, ORDER, create, delete, driver};
use crate::support::Driver;

const CUSTOMER: &str = r#"{"customer":"c1"}"#;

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
    driver.apply(&Command::Delete { machine: "lifecycle".into(), id: "0".into(), force: true });
    driver.set_quota(400_000);
    assert!(driver.line("create lifecycle/0").starts_with("quota_exceeded"));
}
