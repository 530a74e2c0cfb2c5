//! A cluster loses two of its three nodes forever, and the last node becomes a new cluster. If the
//! old nodes return, the new cluster refuses them.
//!
//! Known bug (NuRaft #504): a node of another cluster joins.
//! Known bug (etcd #19557, #20793, #20967): removed members come back from an old store.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use crate::support::dev::Dev;
use crate::support::run::{Run, quorate, write};
use crate::support::server::{Server, remove_checkpoint};

fn cluster_of(survey: &Run) -> String {
    survey.json()["cluster"].as_str().expect("the survey names the cluster").to_owned()
}

#[test]
#[ignore = "needs server processes"]
fn a_survivor_becomes_a_new_cluster_that_refuses_old_nodes() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    let dev = Dev::start(3, &dir.path().join("data"));
    for id in ["a", "b", "c"] {
        dev.run(&["create", &format!("lifecycle/{id}"), "--key", id]).check(0, &["out:Init"]);
        dev.run(&["propose", &format!("lifecycle/{id}"), "start"]).check(0, &["out:Running"]);
    }
    let (n1, n2, n3, new) = (at("data/n1"), at("data/n2"), at("data/n3"), at("new"));
    quorate(&["recover", &n1]).check(1, &["err:in use", "out:unusable"]);
    // Node 1 may still lack an acknowledged write, so wait until all nodes have applied all
    // entries.
    dev.settle();
    dev.end("INT");

    quorate(&["recover", &n1, &n2, &n3])
        .check(1, &["err:no quorum is lost", "out:best", "out:1,2,3"]);
    quorate(&["recover", &n1, &n2]).check(1, &["err:start these nodes"]);
    std::fs::remove_dir_all(&n2).expect("node 2 is gone");
    let survey = quorate(&["recover", &n1]);
    survey.check(
        0,
        &[
            "out:best",
            "err:only n2 and n3 acknowledged",
            "err:Nothing was changed",
            "err:--abandon",
        ],
    );
    let old = cluster_of(&quorate(&["recover", &n1, "-o", "json"]));
    assert!(survey.stderr.contains(&old), "{survey:#?}");
    refused(&n1, &new, &old);

    let made = quorate(&["recover", &n1, "--into", &new, "--abandon", &old]);
    made.check(0, &["out:n1 as its only member", "err:recovered.toml"]);
    let again = quorate(&["recover", &n1, "--into", &new, "--abandon", &old]);
    assert_eq!(again.check(0, &[]).stdout, made.stdout, "the same call again changes nothing");
    quorate(&["recover", &n1, "--into", &at("other"), "--abandon", &old])
        .check(1, &["err:TOMBSTONE"]);
    quorate(&["recover", &n1]).check(0, &["out:given up", "err:already recovered"]);
    // After the recovery, a node refuses to start with the old data directory.
    let zombie = [
        "server",
        "--join",
        "127.0.0.1:1",
        "--data-dir",
        &n1,
        "--listen-api=127.0.0.1:0",
        "--listen-peer=127.0.0.1:0",
    ];
    quorate(&zombie).check(1, &["err:was replaced by cluster", "err:--join"]);

    let settings = format!("{new}/recovered.toml");
    assert_eq!(
        std::fs::metadata(&settings).unwrap().permissions().mode() & 0o777,
        0o600,
        "it holds the token"
    );
    let first = Server::start(&["--config", &settings]);
    let token = quorate_e2e::recovered_token(Path::new(&new)).unwrap();
    let join = |name: &str| {
        Server::start(&["--join", &first.peer, "--set", &token, "--data-dir", &at(name)])
    };
    let others = [join("second"), join("third")];
    others[0].run(&["propose", "lifecycle/a", "stop"]).check(3, &["err:quorate cluster resume"]);
    first.run(&["cluster", "resume"]).check(0, &["out:resumed"]);
    for (server, id) in [(&first, "a"), (&others[0], "b"), (&others[1], "c")] {
        server.run(&["get", &format!("lifecycle/{id}")]).check(0, &["out:Running"]);
        // The new cluster has the responses of the old one. So a retry receives the first response
        // again and is not applied twice.
        server.run(&["create", &format!("lifecycle/{id}"), "--key", id]).check(0, &["out:Init"]);
        server.run(&["propose", &format!("lifecycle/{id}"), "stop"]).check(0, &["out:Stopped"]);
        server.run(&["history", &format!("lifecycle/{id}")]).check(0, &["out:3  "]);
    }
    first.run(&["cluster", "status"]).check(0, &["out:n1", "out:n4", "out:n5"]);
    returns_and_is_refused(dir.path(), &n3, &first);
    first.run(&["create", "lifecycle/d"]).check(0, &["out:Init"]);
}

/// Checks that `recover` refuses invalid input, such as the wrong cluster id, an existing target
/// directory or damaged data.
fn refused(survivor: &str, new: &str, old: &str) {
    let other = "00000000000000000000000000000000";
    quorate(&["recover", survivor, "--into", new]).check(2, &["err:--abandon"]);
    quorate(&["recover", survivor, "--abandon", old]).check(2, &["err:--into"]);
    quorate(&["recover", survivor, "--into", new, "--abandon", "yes"])
        .check(2, &["err:32 hex digits"]);
    quorate(&["recover", survivor, "--into", new, "--abandon", other])
        .check(1, &["err:not the cluster to abandon"]);
    quorate(&["recover", survivor, "--into", survivor, "--abandon", old])
        .check(1, &["err:already exists"]);
    quorate(&["recover", survivor, survivor]).check(1, &["err:in use"]);
    quorate(&["recover", survivor, "/does/not/exist"]).check(1, &["err:no such directory"]);
    let copy = format!("{survivor}-copy");
    let copied = Command::new("cp").args(["-r", survivor, &copy]).status().expect("cp runs");
    assert!(copied.success(), "the directory was not copied");
    quorate(&["recover", survivor, &copy])
        .check(1, &["err:two of the directories belong to node 1"]);
    // Flip one bit in a log entry. `recover` must then report the data directory as damaged, and
    // fail.
    remove_checkpoint(&copy);
    let segment = format!("{copy}/wal/0000000000000001.seg");
    let mut bytes = std::fs::read(&segment).expect("the segment is there");
    let word = b"lifecycle";
    let at = bytes
        .windows(word.len())
        .rposition(|window| window == word)
        .expect("a command names its machine");
    bytes[at] ^= 1;
    std::fs::write(&segment, bytes).expect("it can be written");
    quorate(&["recover", &copy])
        .check(1, &["err:damaged entries: 1", "err:leave it out", "out:damaged"]);
    assert!(!Path::new(new).exists(), "nothing was made");
}

/// Checks that the new cluster refuses a node of the old cluster. The old node is restarted and
/// connects to `first`, a node of the new cluster.
fn returns_and_is_refused(dir: &Path, data: &str, first: &Server) {
    let settings = write(
        dir,
        "old.toml",
        format!(
            "[node]\nid = 3\ndata_dir = \"{data}\"\n[cluster]\nmembers = [\n  \
             {{ id = 1, peer = \"{}\" }},\n  {{ id = 2, peer = \"127.0.0.1:1\" }},\n  {{ id = 3, peer = \"127.0.0.1:2\" }},\n]\n",
            first.peer
        ),
    );
    let _dead = Server::start(&["--config", &settings]);
    let output = first.logged("wrong cluster");
    assert!(output.contains("a different cluster than n3"), "{output}");
    assert_eq!(output.matches(" node=").count(), 1, "each line names its node once: {output}");
    assert_eq!(output.matches(" address=").count(), 1, "and the peer address: {output}");
}
