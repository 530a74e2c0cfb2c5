//! The rules for changing principals, and their storage in snapshots.

use quorate_api::access::Role;
use quorate_machine::{
    AccessChange, Command, Hash, Limits, Principal, PublicKey, Registry, Requester, snapshot_totals,
};
use quorate_replica::state_machine::StateMachine;

use crate::store::snapshot::{contents, snapshot_bytes};
use crate::support::{Driver, summary};

/// Adds a principal with one role. If `token` is 0, the principal uses a certificate instead of a
/// token.
fn add(driver: &mut Driver, name: &str, token: u8, role: &str) -> String {
    let token = Some(Hash([token; 32])).filter(|_| token > 0);
    let principal =
        Principal { token, grants: vec![role.parse().unwrap()], key: None, expires_ms: None };
    summary(&driver.apply(&Command::Access(AccessChange::Add { name: name.to_owned(), principal })))
}

fn revoke(driver: &mut Driver, name: &str) -> String {
    summary(&driver.apply(&Command::Access(AccessChange::Revoke { name: name.to_owned() })))
}

#[test]
fn a_principal_stays_as_it_was_added_until_it_is_revoked() {
    let mut driver = Driver::new(Limits { max_principals: 2, ..Limits::default() });
    assert_eq!(add(&mut driver, "ann", 1, "reader:do*"), "Done");
    assert_eq!(add(&mut driver, "ann", 1, "reader:do*"), "Done", "a retry");
    assert_eq!(
        add(&mut driver, "ann", 2, "reader:do*"),
        "AlreadyExists",
        "no token is replaced by mistake"
    );
    assert_eq!(add(&mut driver, "bob", 1, "reader"), "AlreadyExists", "a token has one name");
    assert_eq!(add(&mut driver, "a b", 0, "reader"), "Invalid");
    assert_eq!(add(&mut driver, "bob", 0, "operator"), "Done");
    assert_eq!(add(&mut driver, "cat", 3, "reader"), "LimitReached { max_len: 2 }");

    let table = driver.registry.principals();
    let (name, ann) = table.by_token(Hash([1; 32])).unwrap();
    assert!(name == "ann" && ann.grants[0].allows(Role::Reader, Some("door")));
    assert!(table.has_operator("ann") && !table.has_operator("bob"));
    assert_eq!(
        (revoke(&mut driver, "ann"), revoke(&mut driver, "ann")),
        ("Done".into(), "Unknown".into())
    );
    assert!(driver.registry.principals().by_token(Hash([1; 32])).is_none());
}

#[test]
fn a_snapshot_has_the_principals() {
    let mut driver = Driver::new(Limits::default());
    revoke(&mut driver, "nobody"); // The first command starts the feed.
    let old = contents(&driver.registry);
    let mut restored = Registry::new();
    restored.restore(&mut &*snapshot_bytes(&driver.registry)).unwrap();
    assert!(restored.principals().is_empty());
    add(&mut driver, "ann", 1, "proposer:do*");
    add(&mut driver, "bob", 0, "support");
    // Cover all combinations: principals with and without a token, and with and without a key.
    for (name, token) in [("cat", 2), ("dan", 0)] {
        add(&mut driver, name, token, "reader");
        let key = Some(PublicKey { bytes: [7; 32], cluster: "c".to_owned() });
        driver.apply(&Command::Access(AccessChange::Key { name: name.to_owned(), key }));
    }
    let bytes = snapshot_bytes(&driver.registry);
    assert_eq!(snapshot_totals(&bytes), Some((1, 0)));
    restored.restore(&mut &bytes[..]).unwrap();
    assert_eq!(restored.principals(), driver.registry.principals());
    for end in 0..bytes.len() {
        assert!(Registry::new().restore(&mut &bytes[..end]).is_err(), "cut at {end}");
    }
    for name in ["ann", "bob", "cat", "dan"] {
        assert_eq!(revoke(&mut driver, name), "Done");
    }
    assert_eq!(contents(&driver.registry), old);
}

/// A change by the holder of the certificate `caller`; `None` stands for a node.
fn change_by(driver: &mut Driver, caller: Option<&str>, change: AccessChange) -> String {
    let requester =
        Requester { name: caller.map(str::to_owned), token: None, has_static_operator: false };
    summary(&driver.apply(&Command::AccessBy { change, requester }))
}

/// Regression test: the server checked these rules before proposing, so concurrent requests passed
/// them together.
///
/// Threat: an operator empties the principal table, or changes it after being revoked.
#[test]
fn no_order_of_changes_empties_the_table_or_lets_a_former_operator_act() {
    let add = |name: &str, role: &str| {
        let principal = Principal {
            token: None,
            grants: vec![role.parse().unwrap()],
            key: None,
            expires_ms: None,
        };
        AccessChange::Add { name: name.to_owned(), principal }
    };
    let revoke = |name: &str| AccessChange::Revoke { name: name.to_owned() };
    let mut driver = Driver::new(Limits::default());
    for (step, (caller, change, expected)) in [
        (Some("ann"), add("ann", "reader"), "NoOperator"),
        (Some("ann"), add("bob", "operator"), "Lockout"),
        // Two certificates claim the open cluster at the same time.
        (Some("ann"), add("ann", "operator"), "Done"),
        (Some("bob"), add("bob", "operator"), "Forbidden"),
        // Two operators revoke each other, and the loser tries to come back.
        (Some("ann"), add("bob", "operator"), "Done"),
        (Some("ann"), revoke("bob"), "Done"),
        (Some("bob"), revoke("ann"), "Forbidden"),
        (Some("bob"), add("back", "operator"), "Forbidden"),
        // Two operators revoke themselves.
        (Some("ann"), add("bob", "operator"), "Done"),
        (Some("bob"), revoke("bob"), "Done"),
        (Some("ann"), revoke("ann"), "NoOperator"),
        (None, revoke("ann"), "NoOperator"),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(change_by(&mut driver, caller, change), expected, "step {step}");
    }
    let mut revoke_ann = |name: Option<&str>, token| {
        let requester =
            Requester { name: name.map(str::to_owned), token, has_static_operator: true };
        summary(&driver.apply(&Command::AccessBy { change: revoke("ann"), requester }))
    };
    assert_eq!(
        revoke_ann(Some("ann"), Some(Hash([1; 32]))),
        "Forbidden",
        "an old token of the same name"
    );
    assert_eq!(revoke_ann(None, None), "Done", "the settings name an operator");
}

#[test]
fn the_observer_sees_every_change_and_every_restore() {
    let (sender, receiver) = std::sync::mpsc::channel();
    let mut driver = Driver::new(Limits::default());
    driver.registry.observe_principals(move |principals| sender.send(principals.len()).unwrap());
    add(&mut driver, "ann", 1, "reader");
    let snapshot = snapshot_bytes(&driver.registry);
    revoke(&mut driver, "nobody");
    revoke(&mut driver, "ann");
    driver.registry.clone().restore(&mut &snapshot[..]).unwrap();
    driver.registry.restore(&mut &snapshot[..]).unwrap();
    add(&mut driver, "bob", 2, "reader");
    assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [1, 0, 1, 2]);
}

#[test]
fn an_operator_that_expires_cannot_be_the_only_one() {
    let add = |name: &str, expires_ms| {
        let grants = vec!["operator".parse().unwrap()];
        let principal = Principal { token: None, grants, key: None, expires_ms };
        AccessChange::Add { name: name.to_owned(), principal }
    };
    let mut driver = Driver::new(Limits::default());
    let mut change = |change| change_by(&mut driver, Some("ann"), change);
    assert_eq!(change(add("ann", Some(u64::MAX))), "NoOperator");
    assert_eq!(change(add("ann", None)), "Done");
    assert_eq!(change(add("bob", Some(u64::MAX))), "Done");
    assert_eq!(change(add("bob", None)), "AlreadyExists");
    assert_eq!(change(AccessChange::Revoke { name: "ann".to_owned() }), "NoOperator");
}
