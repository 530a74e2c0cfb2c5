//! The binary form of commands and replies.

use bytes::Bytes;
use proptest::prelude::*;
use quorate_api::outcome::{Committed, Created, Ignored, Outcome, Rejection, RejectionCode};
use quorate_api::proposal::Expect;
use quorate_machine::{
    AccessChange, CheckError, Command, DefineOutcome, Defined, Definition, Hash, InstanceState,
    MAX_DATA_BYTES, MAX_DEFINITION_BYTES, Principal, ProposeCommand, PublicKey, Reason, Rejected, Reply,
    SignatureError, SignedProposal, TableChanged, TableOutcome, Trigger,
};
use quorate_replica::state_machine::Codec;

use crate::support::round_trip;

fn proposal(trigger: Trigger) -> ProposeCommand {
    ProposeCommand {
        machine: "job".to_owned(),
        id: "a/7".to_owned(),
        trigger,
        data: Some("{\"a\":1}".to_owned()),
        expect: Expect { revision: Some(u64::MAX), state: Some("Init".to_owned()) },
        roles: None,
    }
}

fn commands() -> Vec<Command> {
    let definition = Definition::lifecycle();
    let bare = ProposeCommand {
        data: None,
        expect: Expect::default(),
        ..proposal(Trigger::State("Done".to_owned()))
    };
    vec![
        Command::Define { canonical_json: definition.canonical_json().to_owned(), hash: definition.hash() },
        Command::Create { machine: "job".to_owned(), id: "ä".to_owned(), context: None },
        Command::Propose(proposal(Trigger::Event("start".to_owned()))),
        Command::Propose(bare),
        Command::Access(AccessChange::Revoke { name: "ann".to_owned() }),
        Command::Access(AccessChange::Add {
            name: "ann".to_owned(),
            principal: Principal {
                token: Some(Hash([7; 32])),
                grants: ["operator", "definer:do"].map(|grant| grant.parse().unwrap()).to_vec(),
                key: Some(PublicKey { bytes: [8; 32], cluster: "c1".to_owned() }),
            },
        }),
        Command::Access(AccessChange::Key { name: "ann".to_owned(), key: None }),
        Command::Signed(SignedProposal { text: "{}".to_owned(), signature: [9; 64] }),
    ]
}

fn replies() -> Vec<Reply> {
    let hash = Definition::lifecycle().hash();
    let (index, term, version, revision) = (1 << 40, 3, 2, 300);
    let text = |text: &str| text.to_owned();
    let instance = InstanceState { state: text("Init"), revision, version };
    let defined =
        |outcome| Reply::Defined(Defined { outcome, machine: text("job"), version, hash, index, term });
    let rejected = |reason, instance| Reply::Rejected(Rejected { reason, instance, index, term });
    let mut replies = vec![
        defined(DefineOutcome::New),
        defined(DefineOutcome::Unchanged),
        defined(DefineOutcome::VersionTaken { hash }),
        defined(DefineOutcome::NotNewer { latest: 9 }),
        defined(DefineOutcome::HashMismatch { actual: hash }),
        defined(DefineOutcome::Invalid),
        defined(DefineOutcome::LimitReached { max_definitions: 4 }),
        Reply::Created(Created {
            machine: text("job"),
            id: text("7"),
            state: text("Init"),
            revision,
            version,
            index,
            term,
        }),
        Reply::Committed(Committed {
            event: text("start"),
            from: text("Init"),
            to: text("Running"),
            revision,
            version,
            index,
            term,
        }),
        Reply::Ignored(Ignored { event: text("noise"), state: text("Init"), revision, version, index, term }),
    ];
    let (event, to, close) = (text("start"), text("Init"), Some(text("job")));
    let (expected_state, expected_revision) = (Some(text("Done")), Some(7));
    let state = text("Running");
    let reasons = [
        Reason::MachineNotFound { machine: text("jop"), close: close.clone() },
        Reason::MachineNotFound { machine: text("?"), close: None },
        Reason::InstanceNotFound { machine: text("job"), id: text("7") },
        Reason::AlreadyExists { id: text("7") },
        Reason::InstanceLimit { instances: 9, max_instances: 9 },
        Reason::UnknownEvent { event: event.clone(), close: close.clone() },
        Reason::NotHandled { state: state.clone(), event },
        Reason::NoPath { state: state.clone(), to: to.clone() },
        Reason::UnknownState { to, close },
        Reason::Final { state: state.clone() },
        Reason::Conflict { expected_state: None, expected_revision, state: state.clone(), revision },
        Reason::Conflict { expected_state, expected_revision: None, state, revision },
        Reason::Malformed,
        Reason::TooLarge,
        Reason::Signature(SignatureError::Repeated),
    ];
    replies.extend(reasons.map(|reason| rejected(reason, Some(instance.clone()))));
    replies.extend(RejectionCode::TABLE.map(|(code, ..)| rejected(Reason::Other(code), None)));
    let outcomes = [
        TableOutcome::Done,
        TableOutcome::AlreadyExists,
        TableOutcome::Unknown,
        TableOutcome::LimitReached { max_len: 9 },
        TableOutcome::Invalid,
    ];
    replies.extend(outcomes.map(|outcome| Reply::Table(TableChanged { outcome, index, term })));
    replies.push(rejected(Reason::AlreadyExists { id: text("7") }, None));
    replies
}

#[test]
fn every_command_and_reply_is_read_back_as_it_was_written() {
    commands().iter().for_each(|command| drop(round_trip(command)));
    replies().iter().for_each(|reply| drop(round_trip(reply)));
}

#[test]
fn the_bytes_of_a_proposal_are_these() {
    let mut bytes = Vec::new();
    Command::Propose(proposal(Trigger::Event("start".to_owned()))).encode(&mut bytes);
    let expected = b"\x01\x03\x01\x03job\x02\x03a/7\x03\x05start\x05\x07{\"a\":1}\
        \x06\x0a\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\x07\x04Init";
    assert_eq!(bytes, expected);
}

#[test]
fn a_later_versions_field_is_skipped_or_refused_by_its_number() {
    let mut bytes = Vec::new();
    Command::Create { machine: "job".to_owned(), id: "7".to_owned(), context: None }.encode(&mut bytes);
    let with = |field: &[u8]| Command::decode(&Bytes::from([&bytes[..], field].concat()));
    assert_eq!(with(b"\x40\x01x"), Command::decode(&Bytes::from(bytes.clone())), "from 64 on: skipped");
    assert!(with(b"\x3f\x01x").is_err(), "below 64: refused");
    assert!(with(b"\x04\x01x").is_err(), "known, but not here");
    assert!(with(b"\x01\x01x").is_err(), "twice");
    assert!(Command::decode(&Bytes::from([b"\x02", &bytes[1..]].concat())).is_err(), "another form");
}

#[test]
fn what_could_never_be_accepted_is_refused_before_the_log() {
    let event = |name: &str| Command::Propose(proposal(Trigger::Event(name.to_owned())));
    let with_data = |data: String| {
        Command::Propose(ProposeCommand { data: Some(data), ..proposal(Trigger::Event("go".to_owned())) })
    };
    let create = |machine: &str, id: &str| Command::Create {
        machine: machine.to_owned(),
        id: id.to_owned(),
        context: None,
    };
    let define = |bytes: usize| Command::Define {
        canonical_json: "x".repeat(bytes),
        hash: Definition::lifecycle().hash(),
    };
    let object = |bytes: usize| format!("{{\"a\":\"{}\"}}", "x".repeat(bytes - 8));
    for (command, expected) in [
        (event("start"), "ok"),
        (event(""), "event: a name is empty"),
        (event("a b"), "event: a name contains ' ': only ASCII letters, digits, `_` and `-` are allowed"),
        (create("job", "a/b ä"), "ok"),
        (create("job", ".."), "id: \"..\" cannot be an id, because it has a special meaning in a URL"),
        (create("job", "a\u{7}"), "id: an id contains the control character '\\u{7}'"),
        (create("job", &"x".repeat(257)), "id: an id has 257 bytes, the limit is 256"),
        (create("", "7"), "machine: a name is empty"),
        (with_data("{}".to_owned()), "ok"),
        (
            with_data("[1]".to_owned()),
            "data: invalid type: sequence, expected a JSON object at line 1 column 0",
        ),
        (with_data("{\"a\":}".to_owned()), "data: expected value at line 1 column 6"),
        (with_data("{} {}".to_owned()), "data: trailing characters at line 1 column 4"),
        (with_data(r#"{"a": [1, -2.5e3, "x", true, null, {"b": {}}]}"#.to_owned()), "ok"),
        (with_data("{\"a\": 1e999}".to_owned()), "data: number out of range at line 1 column 11"),
        (
            with_data("{\"a\":".repeat(200) + "1" + &"}".repeat(200)),
            "data: recursion limit exceeded at line 1 column 636",
        ),
        (with_data(object(MAX_DATA_BYTES)), "ok"),
        (with_data(object(MAX_DATA_BYTES + 1)), "too large: data has 65537 bytes, the limit is 65536"),
        (define(MAX_DEFINITION_BYTES), "ok"),
        (
            define(MAX_DEFINITION_BYTES + 1),
            "too large: the definition has 1048577 bytes, the limit is 1048576",
        ),
    ] {
        let summary = match command.check() {
            Ok(()) => "ok".to_owned(),
            Err(CheckError::Malformed { detail }) => detail,
            Err(error @ CheckError::TooLarge { .. }) => format!("too large: {error}"),
        };
        assert_eq!(summary, expected);
    }
}

#[test]
fn outcomes_have_the_json_that_every_interface_shows() {
    let json = |place: usize| {
        let outcome = match replies().swap_remove(place) {
            Reply::Committed(committed) => Outcome::Committed(committed),
            Reply::Ignored(ignored) => Outcome::Ignored(ignored),
            Reply::Rejected(rejected) => Outcome::Rejected(Rejection::from(rejected)),
            other => panic!("{other:?}"),
        };
        serde_json::to_string(&outcome).unwrap()
    };
    let at = replies().len();
    for (place, expected) in [
        (
            8,
            r#"{"outcome":"committed","event":"start","from":"Init","to":"Running","revision":300,"version":2,"index":1099511627776,"term":3}"#,
        ),
        (
            9,
            r#"{"outcome":"ignored","event":"noise","state":"Init","revision":300,"version":2,"index":1099511627776,"term":3}"#,
        ),
        (
            10,
            r#"{"outcome":"rejected","code":"machine_not_found","detail":"no machine is called \"jop\"; did you mean \"job\"?","state":"Init","revision":300,"version":2,"index":1099511627776,"term":3}"#,
        ),
        (
            at - 1,
            r#"{"outcome":"rejected","code":"already_exists","detail":"instance \"7\" exists already","index":1099511627776,"term":3}"#,
        ),
    ] {
        assert_eq!(json(place), expected);
    }
}

proptest! {
    /// Decoding a corrupted command or reply must fail or give a value that differs from the original. It must never panic.
    #[test]
    fn damaged_bytes_are_refused_or_mean_something_else(
        which in any::<prop::sample::Index>(),
        at in any::<prop::sample::Index>(),
        flip in 1..=255u8,
        cut in any::<bool>(),
    ) {
        let (commands, replies) = (commands(), replies());
        let mut bytes = Vec::new();
        let place = which.index(commands.len() + replies.len());
        match commands.get(place) {
            Some(command) => command.encode(&mut bytes),
            None => replies[place - commands.len()].encode(&mut bytes),
        }
        let at = at.index(bytes.len());
        if cut { bytes.truncate(at) } else { bytes[at] ^= flip }
        let bytes = Bytes::from(bytes);
        if let Some(command) = commands.get(place) {
            prop_assert_ne!(&Command::decode(&bytes), &Ok(command.clone()));
        } else {
            prop_assert_ne!(&Reply::decode(&bytes), &Ok(replies[place - commands.len()].clone()));
        }
    }

    #[test]
    fn random_bytes_are_answered(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
        let bytes = Bytes::from([&[1][..], &bytes].concat());
        let _ = Command::decode(&bytes);
        let _ = Reply::decode(&bytes);
    }
}
