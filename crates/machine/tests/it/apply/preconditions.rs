//! The `etag` of a deletion and the `version` of a migration.

use quorate_machine::{Command, Limits};

use crate::support::{Driver, summary};

#[test]
fn a_deletion_with_an_etag_spares_an_instance_that_has_changed() {
    let mut driver = Driver::new(Limits::default());
    let deletion = |driver: &Driver| {
        let etag = Some(driver.registry.instance("lifecycle", "a").unwrap().etag);
        Command::Delete { machine: "lifecycle".into(), id: "a".into(), force: true, etag }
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
        summary(&driver.apply(&Command::Migrate { machine: "m".into(), after: None, version }))
    };
    for version in [2, 4] {
        let expected = "conflict: the migration is not to the latest version, which is 3";
        assert_eq!(migrate(version), expected);
    }
    assert_eq!(migrate(3), "2 in version 3, 0 not");
}
