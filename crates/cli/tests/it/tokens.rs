//! Leases and etags across restores, after which log indexes and terms repeat.

use std::process::Command;

use crate::support::dev::{COMMAND_TIMEOUT, Dev};
use crate::support::run::{Run, quorate};
use crate::support::server::Server;

type Cli<'a> = &'a dyn Fn(&[&str]) -> Run;

/// Takes the next instance, and returns the flags that expect its lease and its etag.
fn take(run: Cli<'_>) -> [String; 2] {
    let taken = run(&["take", "lifecycle", "--state", "Init", "start", "-o", "json"]);
    let job = &taken.check(0, &[]).json()["instances"][0];
    let token = |name: &str| job[name].as_str().expect("a token").to_owned();
    [format!("--lease={}", token("lease")), format!("--expect-etag={}", token("etag"))]
}

#[test]
fn tokens_that_a_restore_has_undone_are_rejected_and_older_ones_still_hold() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    let dev = Dev::start(1, &dir.path().join("data"));
    for id in ["lifecycle/kept", "lifecycle/undone"] {
        dev.run(&["create", id]).check(0, &[]);
    }
    let kept = take(&|arguments| dev.run(arguments));
    dev.run(&["backup", "create", "--file", &at("backup")]).check(0, &[]);
    dev.end("-INT");
    let copied = Command::new("cp").args(["-a", &at("data"), &at("copy")]).status();
    assert!(copied.expect("cp runs").success(), "the directory was not copied");

    let dev = Dev::start(1, &dir.path().join("data"));
    let undone = take(&|arguments| dev.run(arguments));
    dev.end("-INT");

    let check = |run: Cli<'_>| {
        let [lease, etag] = take(run);
        let stop = ["propose", "lifecycle/undone", "stop"];
        run(&[&stop[..], &[&undone[0]]].concat()).check(4, &["err:lease_lost"]);
        run(&[&stop[..], &[&undone[1]]].concat()).check(4, &["err:conflict"]);
        run(&[&stop[..], &[&lease, &etag]].concat()).check(0, &[]);
        run(&["propose", "lifecycle/kept", "stop", &kept[0], &kept[1]]).check(0, &[]);
    };
    std::fs::remove_dir_all(at("data")).expect("the cluster has stopped");
    std::fs::rename(at("copy"), at("data")).expect("the copy exists");
    let dev = Dev::start(1, &dir.path().join("data"));
    check(&|arguments| dev.run(arguments));

    quorate(&["backup", "restore", &at("backup"), "--data-dir", &at("new")]).check(0, &[]);
    let server = Server::start(&["--config", &at("new/recovered.toml")]);
    check(&|arguments| server.run(&[&["--timeout", COMMAND_TIMEOUT], arguments].concat()));
}
