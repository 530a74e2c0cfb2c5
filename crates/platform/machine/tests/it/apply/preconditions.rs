//! The `etag` of a proposal or a deletion, and the `version` of a migration.

use quorate_machine::{Command, Filter, Limits, MigrateCommand, Reply};

use crate::support::{Driver, propose, summary};

#[test]
fn a_deletion_with_an_etag_spares_an_instance_that_has_changed() {
    let mut driver = Driver::new(Limits::default());
    let deletion = |driver: &Driver| {
        let etag = Some(driver.registry.instance("lifecycle", "a").unwrap().etag);
        Command::Delete {
            machine: "lifecycle".into(),
            id: "a".into(),
            force: true,
            skip_undo: false,
            etag,
        }
    };
    driver.line("create lifecycle/a");
    let stale = deletion(&driver);
    driver.line("propose lifecycle/a start");
    assert!(summary(&driver.apply(&stale)).starts_with("conflict: the instance has changed"));

    let current = deletion(&driver);
    assert_eq!(summary(&driver.apply(&current)), "deleted a Running r2");

    // The same id at the same revision is another instance.
    driver.line("create lifecycle/a");
    assert!(summary(&driver.apply(&stale)).starts_with("conflict"));
}

#[test]
fn a_migration_with_a_version_moves_nothing_to_another_one() {
    let mut driver = Driver::new(Limits::default());
    for version in 1..=3 {
        driver.define(&format!(
            "format = 1\nmachine = 'm'\nversion = {version}\ninitial = 'A'\n[states.A]"
        ));
        driver.line(&format!("create m/{version}"));
    }
    let mut migrate = |version| {
        let version = Some(version);
        summary(
            &driver
                .apply(&Command::Migrate(MigrateCommand { version, ..MigrateCommand::new("m") })),
        )
    };
    for version in [2, 4] {
        let expected = "conflict: the migration is not to the latest version, which is 3";
        assert_eq!(migrate(version), expected);
    }
    assert_eq!(migrate(3), "2 in version 3, 0 not");
}

#[test]
fn every_read_and_write_gives_the_etag_of_the_last_change() {
    let mut driver = Driver::new(Limits::default());
    driver.define(
        "format = 1\nmachine = 'job'\nversion = 1\ninitial = 'A'
        states.A.on = { start = 'A', touch = 'A', noise = 'ignore' }",
    );
    let current = |driver: &Driver| {
        let rows = driver.registry.list("job", &Filter::default(), 1, None).unwrap().instances;
        assert_eq!(rows[0].etag, driver.registry.instance("job", "0").unwrap().etag);
        rows[0].etag
    };
    let Reply::Created(created) = driver.reply("create job/0") else { panic!() };
    let created = created.etag;
    assert_eq!(created, current(&driver));
    driver.epoch += 1;
    let Reply::Committed(started) = driver.reply("propose job/0 start") else { panic!() };
    let started = started.etag;
    assert!(driver.line(&format!("propose job/0 touch etag={created}")).starts_with("conflict"));
    assert_eq!(started, current(&driver), "a rejection is not a change");

    let steps = [&format!("touch etag={started}"), "touch", "noise"];
    let steps = steps.map(|step| propose(&format!("job/0 {step}"))).to_vec();
    let Reply::Transacted(reply) = driver.apply(&Command::Transact(steps)) else { panic!() };
    let [Reply::Committed(first), Reply::Committed(second), Reply::Ignored(ignored)] =
        &reply.replies[..]
    else {
        panic!("{reply:?}")
    };
    assert_ne!(first.etag, second.etag);
    assert_eq!([second.etag, ignored.etag], [current(&driver); 2]);

    driver.delete("job", "0", true);
    driver.line("create job/0");
    assert!(driver.line(&format!("propose job/0 start etag={created}")).starts_with("conflict"));
}
