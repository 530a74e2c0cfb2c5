//! Tests of `Registry`: how commands change machine definitions and instances, and which results
//! queries return.

use quorate_api::history::{HistoryKind, HistoryRecord};
use quorate_machine::{
    CanonicalDefinition, Command, DefineCommand, Filter, Limits, QueryError, Registry,
};
use quorate_replica::state_machine::Codec;

use crate::support::{Driver, definition, summary};

/// Runs a script. Each line has a command and, after the arrow, the expected response.
fn check(driver: &mut Driver, script: &str) {
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (command, expected) = line.split_once(" => ").unwrap();
        assert_eq!(driver.line(command), expected, "{command}");
    }
}

fn job(version: u64, states: &str) -> String {
    format!("format = 1\nmachine = \"job\"\nversion = {version}\ninitial = \"Init\"\n{states}")
}

const V1: &str = "[states.Init]\non.start = \"Old\"\n[states.Old]\non.back = \"Init\"\n";
const V2: &str = "[states.Init]\non.start = \"Running\"\non.noise = \"ignore\"\n[states.Running]\non.stop = \"Init\"\n";

fn small() -> Limits {
    Limits {
        max_principals: 3,
        max_definitions: 3,
        max_rejections_per_instance: 2,
        ..Limits::default()
    }
}

#[test]
fn the_built_in_machine_exists_and_is_immutable() {
    let mut driver = Driver::new(Limits::default());
    check(
        &mut driver,
        r#"
        create lifecycle/42 => created lifecycle/42 Init r1
        create lifecycle/42 => already_exists: instance "42" already exists [Init r1]
        propose lifecycle/42 start => Init -start-> Running r2
        propose lifecycle/42 stop rev=1 => conflict: expected revision 1, found 2 [Running r2]
        propose lifecycle/42 stop rev=2 state=Running => Running -stop-> Stopped r3
        propose lifecycle/42 stop => no_transition: event "stop" is not allowed in state "Stopped" [Stopped r3]
        propose lifecycle/42 >Init => Stopped -reset-> Init r4
        propose lifecycle/43 start => instance_not_found: instance "43" not found in machine "lifecycle"
        propose lifecicle/42 start => machine_not_found: machine "lifecicle" not found; did you mean "lifecycle"?
        create job/1 => machine_not_found: machine "job" not found
        "#,
    );
    let other = job(1, V1).replace("\"job\"", "\"lifecycle\"");
    assert_eq!(driver.define(&other), "lifecycle 1: version taken");
    let machines = driver.registry.machines();
    assert_eq!((machines.len(), machines[0].built_in, machines[0].instances), (1, true, 1));
}

#[test]
fn a_version_never_changes_and_versions_rise() {
    let mut driver = Driver::new(small());
    assert_eq!(driver.define(&job(2, V1)), "job 2: new");
    assert_eq!(driver.define(&job(2, V1)), "job 2: unchanged");
    assert_eq!(driver.define(&job(2, V2)), "job 2: version taken");
    assert_eq!(driver.define(&job(1, V1)), "job 1: not newer than 2");
    assert_eq!(driver.define(&job(3, V2)), "job 3: new");
    assert_eq!(driver.define(&job(4, V2)), "job 4: limit 3 reached");
    assert_eq!(
        driver.define(&job(2, V1)),
        "job 2: unchanged",
        "what is there stays known at the limit"
    );
    let versions =
        |version| driver.registry.definition("job", version).map(|definition| definition.version());
    assert_eq!((versions(None), versions(Some(2))), (Ok(3), Ok(2)));
    let unknown = QueryError::UnknownVersion { machine: "job".to_owned(), version: 1, latest: 3 };
    assert_eq!(versions(Some(1)), Err(unknown));
}

#[test]
fn apply_verifies_the_definition_hash() {
    let mut driver = Driver::new(Limits::default());
    let good = definition(&job(1, V1));
    let define = |text: &str, hash| {
        let definitions = vec![CanonicalDefinition { canonical_json: text.to_owned(), hash }];
        Command::Define(DefineCommand { definitions, force: false })
    };
    let changed = good.canonical_json().replace("Old", "New");
    assert_eq!(summary(&driver.apply(&define(&changed, good.hash()))), " 0: hash mismatch");
    let written_otherwise = format!(" {}", good.canonical_json());
    let hash = quorate_machine::Hash(sha2_of(&written_otherwise));
    assert_eq!(summary(&driver.apply(&define(&written_otherwise, hash))), " 0: invalid");
    assert_eq!(driver.registry.machines().len(), 1);
}

fn sha2_of(text: &str) -> [u8; 32] {
    use sha2::Digest;
    sha2::Sha256::digest(text.as_bytes()).into()
}

#[test]
fn an_instance_stays_with_its_version_and_counts_show_every_state() {
    let mut driver = Driver::new(small());
    driver.define(&job(1, V1));
    check(
        &mut driver,
        "create job/a => created job/a Init r1
         propose job/a start => Init -start-> Old r2",
    );
    driver.define(&job(2, V2));
    check(
        &mut driver,
        r#"create job/b => created job/b Init r1
           propose job/b noise => Init ignores noise r1
           propose job/b start => Init -start-> Running r2
           propose job/a stop => unknown_event: unknown event "stop" [Old r2]
           create job/c => created job/c Init r1
           create job/d => created job/d Init r1"#,
    );
    let summary = |registry: &Registry| {
        let counts = registry.count("job").unwrap();
        let states: Vec<String> =
            counts.states.iter().map(|(state, count)| format!("{state} {count}")).collect();
        format!("v{} {}: {}", counts.version, counts.total, states.join(", "))
    };
    assert_eq!(summary(&driver.registry), "v2 4: Init 2, Old 1, Running 1");
    check(&mut driver, "propose job/a back => Old -back-> Init r3");
    assert_eq!(summary(&driver.registry), "v2 4: Init 3, Running 1");
    let lifecycle = driver.registry.count("lifecycle").unwrap();
    assert_eq!(lifecycle.states.values().collect::<Vec<_>>(), [&0, &0, &0]);
}

/// Threat: a client crashes the nodes with an invalid command.
#[test]
fn an_invalid_command_in_the_log_is_rejected() {
    let mut driver = Driver::new(Limits::default());
    let create =
        Command::Create { machine: "lifecycle".to_owned(), id: "a\nb".to_owned(), context: None };
    assert_eq!(
        summary(&driver.apply(&create)),
        "payload_invalid: invalid command; validate commands before proposing them"
    );
    check(
        &mut driver,
        r#"create lifecycle/7 => created lifecycle/7 Init r1
           propose lifecycle/7 start data=[] => payload_invalid: invalid command; validate commands before proposing them
           propose lifecycle/7 start data={} => Init -start-> Running r2"#,
    );
}

#[test]
fn instances_are_listed_page_by_page_in_byte_order() {
    let mut driver = Driver::new(Limits::default());
    for id in ["b", "a", "d", "c/1"] {
        driver.line(&format!("create lifecycle/{id}"));
    }
    driver.line("propose lifecycle/c/1 start");
    let list = |after| driver.registry.list("lifecycle", &Filter::default(), 2, after).unwrap();
    let first = list(None);
    let second = list(first.cursor.as_deref());
    let rows = first.instances.iter().chain(&second.instances);
    assert!(rows.map(|row| &row.id).eq(["a", "b", "c/1", "d"]) && second.cursor.is_none());
    let unknown = driver.registry.list("lifecycle", &in_state("Runing"), 1, None).unwrap_err();
    assert_eq!(
        unknown.to_string(),
        "machine \"lifecycle\" has no state \"Runing\"; did you mean \"Running\"?"
    );
    let unknown = driver.registry.instance("lifecycle", "e").unwrap_err();
    assert_eq!(unknown.to_string(), "instance \"e\" not found in machine \"lifecycle\"");
}

/// Threat: a client stalls a node with one expensive query.
#[test]
#[ignore = "needs a long run"]
fn a_search_by_id_for_a_rare_value_stops_and_is_continued() {
    let mut driver = Driver::new(Limits::default());
    let all = quorate_machine::MAX_LIST_SCAN + 5;
    for number in 0..all {
        driver.apply(&Command::Create {
            machine: "lifecycle".to_owned(),
            id: format!("{number:07}"),
            context: None,
        });
    }
    let last = format!("{:07}", all - 1);
    driver.line(&format!("propose lifecycle/{last} start"));
    let filter = Filter { condition: Some("state != 'Init'".into()), ..Filter::default() };
    let list = |after: Option<&str>| driver.registry.list("lifecycle", &filter, 10, after).unwrap();
    let mut page = list(None);
    assert!(page.instances.is_empty());
    while let Some(cursor) = page.cursor {
        assert!(page.instances.is_empty());
        page = list(Some(&cursor));
    }
    assert!(page.instances.iter().map(|row| &row.id).eq([&last]));
}

/// A second version of the built-in machine, with one more top-level line.
fn lifecycle_with(line: &str) -> String {
    let states = "[states.Init]\non.start = 'Running'\n[states.Running]\non.stop = 'Stopped'\n\
                  [states.Stopped]\non.reset = 'Init'";
    format!("format = 1\nmachine = 'lifecycle'\nversion = 2\ninitial = 'Init'\n{line}\n{states}")
}

/// A page of a history in one line: the records, the next revision, and the number of deleted
/// rejections.
fn history(registry: &Registry, from: Option<u64>, limit: usize) -> String {
    let page = match registry.history("lifecycle", "7", from, limit) {
        Ok(page) => page,
        Err(error) => return error.to_string(),
    };
    let short = |HistoryRecord { kind: what, revision, .. }: &HistoryRecord<String>| match what {
        HistoryKind::Created { .. } => format!("created {revision}"),
        HistoryKind::Committed { event, .. } => format!("{event} {revision}"),
        HistoryKind::TimedOut { .. }
        | HistoryKind::Forced { .. }
        | HistoryKind::Migrated { .. }
        | HistoryKind::Deleted { .. }
        | HistoryKind::Defined
        | HistoryKind::Incident { .. }
        | HistoryKind::Other => {
            panic!("only events move this instance")
        }
        HistoryKind::Rejected { code, .. } => format!("({} {revision})", code.as_str()),
    };
    let records: Vec<String> = page.records.iter().map(short).collect();
    format!("{} > {:?}, {} forgotten", records.join(" "), page.next, page.rejections_dropped)
}

#[test]
fn history_is_ordered_and_reports_evictions() {
    let mut driver = Driver::new(small());
    driver.define(&lifecycle_with("history = 3"));
    driver.line("create lifecycle/7");
    driver.line("propose lifecycle/7 stop");
    driver.line("propose lifecycle/7 start");
    driver.line("propose lifecycle/7 start");
    let all = "created 1 (no_transition 1) start 2 (no_transition 2) > None, 0 forgotten";
    assert_eq!(history(&driver.registry, None, 10), all);
    assert_eq!(
        history(&driver.registry, Some(1), 1),
        "created 1 (no_transition 1) > Some(2), 0 forgotten"
    );
    assert_eq!(
        history(&driver.registry, Some(2), 1),
        "start 2 (no_transition 2) > None, 0 forgotten"
    );
    assert_eq!(history(&driver.registry, Some(3), 1), " > None, 0 forgotten", "nothing yet");

    driver.line("propose lifecycle/7 reset");
    driver.line("propose lifecycle/7 stop");
    driver.line("propose lifecycle/7 reset");
    let kept = "start 2 (no_transition 2) (no_transition 2) stop 3 reset 4 > None, 1 forgotten";
    assert_eq!(history(&driver.registry, None, 10), kept);
    let compacted = "revision 1 has been compacted; the oldest available revision is 2";
    assert_eq!(history(&driver.registry, Some(1), 10), compacted);
    assert_eq!(history(&driver.registry, Some(0), 10), compacted, "there is no revision 0");
}

#[test]
fn history_keeps_the_actor_and_the_data() {
    let mut driver = Driver::new(small());
    driver.line("create lifecycle/7");
    driver.actor = Some("ann".to_owned());
    driver.line(r#"propose lifecycle/7 start data={"a":1}"#);
    let page = driver.registry.history("lifecycle", "7", Some(2), 1).unwrap();
    let json = serde_json::to_string(&page.records[0]).unwrap();
    let expected = concat!(
        r#"{"outcome":"committed","event":"start","from":"Init","to":"Running","revision":2,"version":1,"#,
        r#""index":2,"term":1,"time_ms":2000,"actor":"ann","data":"{\"a\":1}"}"#
    );
    assert_eq!(json, expected);
}

#[test]
fn a_long_history_is_kept_and_read_from_any_revision() {
    let mut driver = Driver::new(Limits { event_block_bytes: 500, ..Limits::default() });
    driver.line("create lifecycle/7");
    for event in ["start", "stop", "reset"].repeat(400) {
        driver.line(&format!("propose lifecycle/7 {event}"));
    }
    for from in [1, 31, 32, 33, 1_100, 1_184, 1_201] {
        let page = driver.registry.history("lifecycle", "7", Some(from), 70).unwrap();
        let end = 1_202.min(from + 70);
        assert!(page.records.iter().map(|record| record.revision).eq(from..end), "from {from}");
        assert_eq!(page.next, Some(end).filter(|end| *end < 1_202));
    }
}

#[test]
fn large_rejections_evict_older_ones_but_no_transitions() {
    let limits = Limits { max_rejection_bytes_per_instance: 2_500, ..Limits::default() };
    let mut driver = Driver::new(limits);
    driver.line("create lifecycle/7");
    for _ in 0..3 {
        driver.line(&format!(r#"propose lifecycle/7 stop data={{"a":"{}"}}"#, "x".repeat(1_000)));
    }
    let kept = "created 1 (no_transition 1) (no_transition 1) > None, 1 forgotten";
    assert_eq!(history(&driver.registry, None, 10), kept);
}

#[test]
fn instances_are_shown_with_the_events_that_they_handle() {
    let mut driver = Driver::new(small());
    driver.define(&job(1, V2));
    driver.line("create job/7");
    let info = driver.registry.instance("job", "7").unwrap();
    let expected = concat!(
        r#"{"machine":"job","id":"7","version":1,"state":"Init","revision":1,"allowed":["start"],"final":false,"#,
        r#""context":{},"created_ms":2000,"since_ms":2000,"changed_ms":2000,"index":2,"etag":"e-0000000000000007-2.0"}"#
    );
    assert_eq!(serde_json::to_string(&info).unwrap(), expected);
}

/// Replies are stored in the replicated state, which must be identical on all nodes.
/// So a reply must contain no error message, because the wording may differ between releases.
#[test]
fn replies_contain_no_message_text() {
    let mut driver = Driver::new(Limits::default());
    driver.line("create lifecycle/7");
    for line in [
        "propose lifecicle/7 start",
        "propose lifecycle/8 start",
        "propose lifecycle/7 strat",
        "propose lifecycle/7 stop",
        "propose lifecycle/7 >Runing",
        "propose lifecycle/7 >Stopped",
        "propose lifecycle/7 start rev=9 state=Stopped",
        "propose lifecycle/7 start data=[]",
        "create lifecycle/7",
    ] {
        let reply = driver.reply(line);
        let mut bytes = Vec::new();
        let words = summary(&reply);
        reply.encode(&mut bytes);
        let text = String::from_utf8_lossy(&bytes);
        for word in [
            "no ",
            "not ",
            "did you",
            "expected",
            "handle",
            "already_exists",
            "validate",
            "unknown",
            "allowed",
        ] {
            assert!(!text.contains(word), "{line}: {text:?} holds {word:?} of {words:?}");
        }
    }
}

fn in_state(state: &str) -> Filter {
    Filter { state: Some(state.to_owned()), ..Filter::default() }
}
