//! Lists by prefix and by age, and `quorate dev --watch`.

use quorate_e2e::wait_until;

use crate::support::dev::Dev;
use crate::support::run::write;

#[test]
#[ignore = "needs server processes"]
fn a_list_can_start_with_the_newest_instance() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    // More than a page, in an order other than that of the ids.
    let mut ids: Vec<String> = (0..1_200).map(|number| format!("{}", number * 7 % 1_200)).collect();
    let lines: String =
        ids.iter().map(|id| format!("{{\"id\":\"{id}\",\"state\":\"Init\"}}\n")).collect();
    let file = write(dir.path(), "instances.jsonl", lines);
    dev.run(&["import", &file, "--machine", "lifecycle"]).check(0, &[]);
    let list = |flags: &[&str]| {
        let run = dev.run(&[&["list", "lifecycle", "-o", "jsonl"], flags].concat());
        let rows =
            run.check(0, &[]).stdout.lines().map(|line| serde_json::from_str(line).expect("JSON"));
        rows.map(|row: serde_json::Value| row["id"].as_str().expect("an id").to_owned())
            .collect::<Vec<_>>()
    };
    for id in ["110", "3", "11"] {
        dev.run(&["propose", &format!("lifecycle/{id}"), "start"]).check(0, &[]);
    }
    ids = list(&["--order-by", "entered"]);
    ids.reverse();
    assert_eq!((ids.len(), &ids[..3]), (1_200, &["11", "3", "110"].map(str::to_owned)[..]));
    assert_eq!(list(&["--order-by", "entered desc"]), ids);
    assert_eq!(list(&["--order-by", "entered desc", "--state", "Init"]), ids[3..]);
    assert_eq!(
        list(&["--order-by", "entered desc", "--prefix", "11", "--limit", "2"]),
        ["11", "110"]
    );
    assert_eq!(list(&["--prefix", "119", "--limit", "2"]), ["119", "1190"]);
    dev.run(&["list", "lifecycle", "--order-by", "created"]).check(2, &[r#"err:add ["created"]"#]);
    let filter =
        ["--where", "id in $ids || id == $id", "--param", r#"ids:=["7"]"#, "--param", "id=8"];
    assert_eq!(list(&filter), ["7", "8"]);
    dev.run(&["list", "lifecycle", "--where", "id == $id", "--param=id=7", "--param=id=8"])
        .check(2, &["err:`id` is given twice"]);
    dev.run(&["bulk", "propose", "lifecycle", "start", "--prefix", "1190"]).check(0, &[]);
    assert_eq!(list(&["--state", "Running", "--prefix", "119"]), ["1190"]);
}

#[test]
#[ignore = "needs server processes"]
fn dev_reloads_an_edited_definition_and_migrates_its_instances() {
    const DOOR: &str = "format = 1\nmachine = 'door'\nversion = 1\ninitial = 'Shut'\n\
        [states.Open]\non.shut = 'Shut'\n[states.Shut]\non.open = 'Open'\n";
    let dir = tempfile::tempdir().expect("a directory");
    let file = write(dir.path(), "door.toml", DOOR);
    let start = || Dev::start_with(1, &dir.path().join("data"), &["--watch", &file]);
    let succeeds = |dev: &Dev, arguments: &[&str]| {
        wait_until("the edit is loaded", || dev.run(arguments).code == 0)
            .expect("dev watches the file");
    };
    let dev = start();
    succeeds(&dev, &["create", "door/1"]);
    write(dir.path(), "door.toml", format!("{DOOR}on.knock = 'Missing'\n"));
    write(dir.path(), "door.toml", format!("{DOOR}on.knock = 'Shut'\n"));
    succeeds(&dev, &["propose", "door/1", "knock"]);
    dev.end("INT");

    // The file still says version 1. If the start mistook that for an edit, the next one would be
    // 4.
    let dev = start();
    succeeds(&dev, &["propose", "door/1", "knock"]);
    write(dir.path(), "door.toml", format!("{DOOR}on.ring = 'Shut'\n"));
    succeeds(&dev, &["propose", "door/1", "ring"]);
    assert_eq!(dev.run(&["get", "door/1", "-o", "json"]).json()["version"], 3);

    // The instance cannot follow these edits. It skips the first, and a section helps with the second.
    let is_loaded = |version: u64| {
        let latest =
            || dev.run(&["list", "door", "--count", "-o", "json"]).json()["version"] == version;
        wait_until("the edit is loaded", latest).expect("dev watches the file");
    };
    write(dir.path(), "door.toml", format!("{DOOR}[context]\nowner = {{ type = 'string' }}\n"));
    is_loaded(4);
    write(dir.path(), "door.toml", format!("{DOOR}on.kick = 'Shut'\n"));
    succeeds(&dev, &["propose", "door/1", "kick"]);
    let renamed = DOOR.replace("Shut", "Closed").replace("version = 1", "version = 2");
    write(dir.path(), "door.toml", &renamed);
    is_loaded(6);
    write(
        dir.path(),
        "door.toml",
        format!("{renamed}[migrate]\nfrom = 1\nstates.Shut = 'Closed'\n"),
    );
    succeeds(&dev, &["wait", "door/1", "--state", "Closed", "--max-wait", "1s"]);
}
