//! The reference libraries of Standard Webhooks verify both kinds of posts.

use std::path::Path;
use std::process::Command;

use quorate_e2e::process::Daemon;
use quorate_e2e::{free_address, http, quorate};

use super::tools::{documented, node_project, python, run, single_node};

const GUIDE: &str = "guides/webhooks.md";
const SECRET: &str = "whsec_ZXhhbXBsZSBzZWNyZXQgZm9yIHRoZSBkb2NzIHRlc3Q=";
const NEXT_SECRET: &str = "whsec_YSBzZWNyZXQgdGhhdCB0aGUgcmVjZWl2ZXIgbGFja3M=";

/// Starts `receiver` with the arguments `HOST PORT` in place of those two words, and posts a task and
/// its events to it in the middle of a rotation.
fn check_receiver(dir: &Path, mut receiver: Command, arguments: &str) {
    let (cluster, address) = (single_node(), free_address().unwrap());
    let (host, port) = address.split_once(':').unwrap();
    receiver.args(arguments.replace("HOST", host).replace("PORT", port).split(' '));
    let mut receiver =
        Daemon::spawn(receiver.current_dir(dir).env("WEBHOOK_SECRET", SECRET)).unwrap();
    let post_unsigned = || http::request(&address, "POST", "/events", &[], "{}");
    receiver.wait_until(|| post_unsigned().is_ok()).unwrap();
    assert_eq!(http::status(&post_unsigned().unwrap()), Some(401));

    std::fs::write(dir.join("secret"), format!("{NEXT_SECRET}\n{SECRET}\n")).unwrap();
    std::fs::write(dir.join("order.toml"), documented(GUIDE, "toml")).unwrap();
    let cli = |arguments: &str| {
        let mut command = Command::new(quorate().unwrap());
        command.args(["--endpoint", cluster.api(0)]).args(arguments.split(' ')).current_dir(dir);
        command
    };
    let post = |arguments: &str, path: &str| {
        cli(&format!("{arguments} --secret-file secret --url http://{address}/{path}"))
    };
    run(&mut cli("apply order.toml"));
    run(&mut cli("create order/Zoë"));
    run(&mut post("task run order/charge --max-tasks 1", "charge"));
    assert!(run(&mut cli("get order/Zoë")).contains("r-1"));
    let mut watch = post("watch order --from oldest --position-file position", "events");
    let _watch = Daemon::spawn(&mut watch).unwrap();
    receiver.wait_for_line("instance.committed Zoë").unwrap();
}

#[test]
#[ignore = "needs Flask and standardwebhooks"]
fn the_python_receiver_of_the_guide() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("app.py"), documented(GUIDE, "python")).unwrap();
    check_receiver(dir.path(), python(), "-u -m flask run --host HOST --port PORT");
}

#[test]
#[ignore = "needs node and standardwebhooks"]
fn a_javascript_receiver() {
    let dir = node_project("webhooks_node.mjs");
    check_receiver(dir.path(), Command::new("node"), "webhooks_node.mjs HOST PORT");
}
