//! Signed proposals in `apply`, without the checks of the server: a tampered proposal has no effect
//! even if it reaches the log.

use quorate_api::proposal::{Expect, Propose};
use quorate_api::signed::{PURPOSE, SignedText};
use quorate_machine::{
    AccessChange, Command, Hash, Limits, Principal, PublicKey, Registry, SignedProposal,
    verify_signature,
};
use quorate_replica::request::RequestId;
use quorate_replica::state_machine::StateMachine;
use ring::signature::{Ed25519KeyPair, KeyPair};

use crate::apply::contexts::ORDER;
use crate::store::snapshot::{contents, snapshot_bytes};
use crate::support::{Driver, summary};

const INSTANCE: &str = "create lifecycle/7";

fn pair(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
}

fn public(seed: u8) -> [u8; 32] {
    pair(seed).public_key().as_ref().try_into().unwrap()
}

/// Builds the text to sign: the principal `ann` proposes the event `start` to the instance
/// `lifecycle/7`.
fn start() -> SignedText {
    let data = serde_json::from_str(r#"{"why":"night"}"#).unwrap();
    let expect = Some(Expect { revision: Some(1), ..Expect::default() });
    SignedText {
        purpose: PURPOSE.to_owned(),
        cluster: "c1".to_owned(),
        by: "ann".to_owned(),
        machine: "lifecycle".to_owned(),
        id: "7".to_owned(),
        proposal: Propose {
            event: Some("start".to_owned()),
            data: Some(data),
            expect,
            ..Propose::default()
        },
        key: "k1".to_owned(),
        until_ms: 100_000,
    }
}

fn sign(text: &SignedText, seed: u8) -> SignedProposal {
    let text = serde_json::to_string(text).unwrap();
    let signature = pair(seed).sign(text.as_bytes()).as_ref().try_into().unwrap();
    SignedProposal { text, signature }
}

#[test]
fn a_signed_proposal_can_expect_an_etag() {
    let etag = Some("e-0000000000000007-9.0".parse().unwrap());
    let mut text = start();
    text.proposal.expect = Some(Expect { etag, ..Expect::default() });
    let mut signed = sign(&text, 1);
    assert_eq!(signed.parse().unwrap().proposal.expect.etag, etag);
    signed.text = signed.text.replace("e-0", "l-0");
    assert!(signed.parse().unwrap_err().to_string().contains("invalid etag"));
}

/// Applies a signed proposal. As on a real node, the request id is derived from the signer and the
/// idempotency key in the signed text.
fn apply(driver: &mut Driver, signed: &SignedProposal) -> String {
    driver.request_id = signed.parse().ok().map(|statement| statement.request_id());
    let reply = driver.apply(&Command::Signed(signed.clone()));
    driver.request_id = None;
    summary(&reply)
}

fn change_key(driver: &mut Driver, name: &str, key: Option<u8>) -> String {
    let key = key.map(|seed| PublicKey { bytes: public(seed), cluster: "c1".to_owned() });
    summary(&driver.apply(&Command::Access(AccessChange::Key { name: name.to_owned(), key })))
}

/// A registry with two principals: `ann` may propose to `lifecycle` and signs with key 1; `bob` is
/// a reader and signs with key 2.
fn cluster() -> Driver {
    let mut driver = Driver::new(Limits::default());
    for (name, seed, role) in [("ann", 1, "proposer:lifecycle"), ("bob", 2, "reader")] {
        let token = Some(Hash([seed; 32]));
        let principal =
            Principal { token, grants: vec![role.parse().unwrap()], key: None, expires_ms: None };
        driver.apply(&Command::Access(AccessChange::Add { name: name.to_owned(), principal }));
        assert_eq!(change_key(&mut driver, name, Some(seed)), "Done");
    }
    driver.line(INSTANCE);
    driver.line("create lifecycle/8");
    driver
}

/// A client may send its retry to a node with a newer version of Quorate. That node must compute
/// the same request id.
#[test]
fn the_request_id_of_a_signed_proposal_never_changes() {
    let key = "252b2e6afcd6f1efcbc60774122f587b1e639c4785f15cd7c7dbbbe4c548be3e";
    assert_eq!(sign(&start(), 1).parse().unwrap().request_id(), RequestId::Key(key.into()));
}

#[test]
fn a_signed_proposal_can_create_its_instance() {
    let mut driver = cluster();
    let mut text = SignedText { id: "new".to_owned(), ..start() };
    text.proposal.context = Some(serde_json::Map::new());
    assert!(sign(&text, 1).parse().is_err(), "`context` requires `create`");
    text.proposal.create = true;
    assert_eq!(apply(&mut driver, &sign(&text, 1)), "Init -start-> Running r2");
}

/// Threat: a compromised node alters a signed proposal, or forges a user's signature.
#[test]
fn tampered_proposals_have_no_effect() {
    let mut driver = cluster();
    let before = contents(&driver.registry);
    let good = sign(&start(), 1);
    // Tamper with each field of the signed text in turn. The registry must reject every changed
    // proposal.
    for (from, to) in [
        ("proposal 1", "proposal 2"),
        ("c1", "c2"),
        ("ann", "bob"),
        ("\"lifecycle\"", "\"lifecycler\""),
        ("\"7\"", "\"8\""),
        ("start", "stop"),
        ("\"event\"", "\"to\""),
        ("night", "day"),
        ("\"revision\":1", "\"revision\":2"),
        ("k1", "k2"),
        ("100000", "100001"),
        ("{", " {"),
    ] {
        let signed = SignedProposal { text: good.text.replacen(from, to, 1), ..good.clone() };
        assert_ne!(signed, good, "{from}");
        let summary = apply(&mut driver, &signed);
        let refused =
            summary.contains("invalid signature") || summary.starts_with("payload_invalid");
        assert!(refused, "{from} -> {to}: {summary}");
    }
    // Even without tampering, a signed proposal must be rejected if its key, cluster, signer,
    // expiry or format is wrong.
    let with = |change: &dyn Fn(&mut SignedText), seed| {
        let mut text = start();
        change(&mut text);
        sign(&text, seed)
    };
    for (signed, why) in [
        (with(&|_| {}, 2), "invalid signature"),
        (with(&|text| text.cluster = "c2".to_owned(), 1), "another cluster"),
        (with(&|text| text.by = "cat".to_owned(), 1), "no key"),
        (with(&|text| text.by = "bob".to_owned(), 2), "role proposer"),
        (with(&|text| text.machine = "door".to_owned(), 1), "role proposer"),
        (with(&|text| text.until_ms = 7_000, 1), "expired"),
        (with(&|text| text.purpose = "quorate definition 1".to_owned(), 1), "payload_invalid"),
        (with(&|text| text.key = String::new(), 1), "payload_invalid"),
        (with(&|text| text.proposal.to = Some("Running".to_owned()), 1), "payload_invalid"),
    ] {
        let summary = apply(&mut driver, &signed);
        assert!(summary.contains(why), "{summary}, expected: {why}");
    }
    for request_id in [None, Some(RequestId::Key("k1".into()))] {
        driver.request_id = request_id;
        let summary = summary(&driver.apply(&Command::Signed(good.clone())));
        assert!(summary.contains("request id does not match"), "{summary}");
    }
    assert!(contents(&driver.registry) == before, "no refused proposal is in the state");
    assert_eq!(apply(&mut driver, &good), "Init -start-> Running r2");
}

#[test]
fn replays_are_rejected_after_the_cached_reply_expires() {
    let mut driver = cluster();
    let mut text = start();
    text.proposal.expect = None;
    let signed = sign(&text, 1);
    assert_eq!(apply(&mut driver, &signed), "Init -start-> Running r2");
    driver.line("propose lifecycle/7 stop");
    driver.line("propose lifecycle/7 reset");
    assert!(apply(&mut driver, &signed).contains("already applied"));
    text.key = "k2".to_owned();
    assert_eq!(apply(&mut driver, &sign(&text, 1)), "Init -start-> Running r5");
}

/// Wrong clocks make the signature expire, so that the registry forgets it. After a restore has
/// reset log time, the signature would be valid again.
#[test]
fn a_forgotten_signature_is_not_accepted_again_after_log_time_is_reset() {
    let mut driver = cluster();
    let used = sign(&start(), 1);
    assert_eq!(apply(&mut driver, &used), "Init -start-> Running r2");
    driver.clock_offset_ms = 1_000_000;
    driver.line("propose lifecycle/7 stop");
    let backup = snapshot_bytes(&driver.registry);
    driver.registry = Registry::new();
    driver.registry.restore(&mut &backup[..]).unwrap();
    driver.clock_offset_ms = 0;
    assert!(apply(&mut driver, &used).contains("before the cluster's time was reset"));

    let later = SignedText { id: "8".to_owned(), until_ms: start().until_ms + 1, ..start() };
    assert_eq!(apply(&mut driver, &sign(&later, 1)), "Init -start-> Running r2");

    // A key that is created in the restored cluster is free of this limit, and accepts no old text.
    change_key(&mut driver, "ann", None);
    let key = Some(PublicKey { bytes: public(1), cluster: "c2".to_owned() });
    driver.apply(&Command::Access(AccessChange::Key { name: "ann".to_owned(), key }));
    assert!(apply(&mut driver, &used).contains("another cluster"));
    driver.line("create lifecycle/9");
    let renewed = SignedText { cluster: "c2".to_owned(), id: "9".to_owned(), ..start() };
    assert_eq!(apply(&mut driver, &sign(&renewed, 1)), "Init -start-> Running r2");
}

#[test]
fn the_history_proves_a_transition_after_a_restart_and_without_the_key() {
    let mut driver = cluster();
    assert_eq!(change_key(&mut driver, "ann", Some(1)), "Done", "a retry");
    assert_eq!(
        change_key(&mut driver, "ann", Some(3)),
        "AlreadyExists",
        "no key is replaced by mistake"
    );
    assert_eq!(change_key(&mut driver, "cat", Some(3)), "Unknown");
    let signed = sign(&start(), 1);
    apply(&mut driver, &signed);
    let bytes = snapshot_bytes(&driver.registry);
    let mut restored = Registry::new();
    restored.restore(&mut &bytes[..]).unwrap();
    assert_eq!(restored.principals(), driver.registry.principals());
    assert!(snapshot_bytes(&restored) == bytes);

    driver.registry = restored;
    assert_eq!(change_key(&mut driver, "ann", None), "Done");
    let mut next = start();
    next.key = "k2".to_owned();
    assert!(apply(&mut driver, &sign(&next, 1)).contains("no key"));
    let history = driver.registry.history("lifecycle", "7", None, 10).unwrap();
    let [created, started] = &history.records[..] else { panic!("{history:?}") };
    assert!(created.signed.is_none());
    let proof = started.signed.as_ref().unwrap();
    assert_eq!((&proof.text, &proof.public_key), (&signed.text, &hex::encode(public(1))));
    assert!(
        verify_signature(&public(1), &proof.text, &signed.signature)
            && proof.signature == hex::encode(signed.signature)
    );
}

#[test]
fn a_signed_proposal_has_the_roles_of_its_signer() {
    let mut driver = cluster();
    let grants = ["proposer", "support:order"].map(|grant| grant.parse().unwrap()).to_vec();
    let principal = Principal { token: None, grants, key: None, expires_ms: None };
    driver.apply(&Command::Access(AccessChange::Add { name: "cat".to_owned(), principal }));
    change_key(&mut driver, "cat", Some(3));
    let cancel = |driver: &mut Driver, machine: &str| {
        driver.define(&ORDER.replace("machine = \"order\"", &format!("machine = {machine:?}")));
        let machine = machine.to_owned();
        let id = "7".to_owned();
        let context = Some(r#"{"customer":"c1"}"#.to_owned());
        driver.apply(&Command::Create { machine: machine.clone(), id, context });
        let mut text = SignedText { by: "cat".to_owned(), machine, ..start() };
        text.proposal.event = Some("cancel".to_owned());
        text.proposal.data = None;
        apply(driver, &sign(&text, 3))
    };
    assert_eq!(cancel(&mut driver, "order"), "New -cancel-> Cancelled r2");
    let refused = cancel(&mut driver, "refund");
    assert!(refused.starts_with("forbidden: event \"cancel\" requires the role"), "{refused}");
}

#[test]
fn a_principal_that_has_expired_cannot_sign() {
    for (expires_ms, is_accepted) in [(0, false), (u64::MAX, true)] {
        let mut driver = cluster();
        let grants = vec!["proposer".parse().unwrap()];
        let principal = Principal { token: None, grants, key: None, expires_ms: Some(expires_ms) };
        driver.apply(&Command::Access(AccessChange::Add { name: "cat".to_owned(), principal }));
        change_key(&mut driver, "cat", Some(3));
        let outcome = apply(&mut driver, &sign(&SignedText { by: "cat".to_owned(), ..start() }, 3));
        assert_eq!(outcome == "Init -start-> Running r2", is_accepted, "{outcome}");
    }
}

#[test]
fn a_signed_proposal_may_name_the_target_state() {
    let mut text = start();
    text.proposal.event = None;
    text.proposal.to = Some("Running".to_owned());
    assert_eq!(apply(&mut cluster(), &sign(&text, 1)), "Init -start-> Running r2");
}

#[test]
fn the_signed_text_counts_towards_the_memory_limit() {
    let bytes_with = |key: &str| {
        let mut driver = cluster();
        apply(&mut driver, &sign(&SignedText { key: key.to_owned(), ..start() }, 1));
        driver.registry.storage_usage().used_bytes
    };
    assert_eq!(bytes_with("k1234567890") - bytes_with("k"), 10);
}

#[test]
fn a_transient_rejection_does_not_use_up_a_signature() {
    let mut driver = cluster();
    let mut text = SignedText { id: "new".to_owned(), ..start() };
    text.proposal.create = true;
    let signed = sign(&text, 1);
    driver.apply(&Command::Watermark { is_reached: true });
    assert!(apply(&mut driver, &signed).starts_with("quota_exceeded"));
    driver.apply(&Command::Watermark { is_reached: false });
    apply(&mut driver, &signed);
    assert_eq!(driver.registry.instance("lifecycle", "new").unwrap().state, "Running");
}
