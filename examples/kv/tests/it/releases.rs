//! What a release of the library has stored opens in this one. `tests/releases` has the data directory of
//! each, with one key in the store, and one that was only in the log when the node was killed.

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use crate::{CURRENT, Process, call, send, wait_until};

/// Starts a cluster of one node in `dir`, and returns it with its HTTP address.
fn serve(dir: &Path, flags: &[&str]) -> (Process, String) {
    let listeners =
        [(); 2].map(|()| TcpListener::bind((crate::host(), 0)).expect("a port is free"));
    let [peer, http] =
        listeners.map(|listener| listener.local_addr().expect("it is bound").to_string());
    let mut command = Command::new(CURRENT);
    command.args(["serve", "--address", &peer, "--peers", &peer, "--http", &http]).args(flags);
    command.args(["--data", "data", "--certificates", "tls/1"]).current_dir(dir);
    let node = Process(command.spawn().expect("it is built"));
    wait_until(|| matches!(send(&http, "GET /readyz", None, ""), Some((200, _))));
    (node, http)
}

fn put(http: &str, key: &str, value: &str) -> String {
    send(http, &format!("PUT /keys/{key}"), Some(&format!("{key}={value}")), value)
        .expect("the node responds")
        .1
}

fn run(dir: &Path, program: &str, arguments: &[&str]) {
    assert!(
        Command::new(program)
            .args(arguments)
            .current_dir(dir)
            .status()
            .expect("it is installed")
            .success()
    );
}

fn certified_directory() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    run(dir.path(), CURRENT, &["certificates", "tls", "1"]);
    dir
}

/// With `RECORD_RELEASE=VERSION`, this first records the build as that release.
#[test]
fn the_data_of_each_release_continues() {
    let releases = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/releases");
    if let Ok(version) = std::env::var("RECORD_RELEASE") {
        let dir = certified_directory();
        let (mut node, http) = serve(dir.path(), &["--init"]);
        put(&http, "saved", "red");
        node.terminate();
        let (node, http) = serve(dir.path(), &[]);
        put(&http, "logged", "blue");
        drop(node);
        run(dir.path(), "tar", &["-czf", &format!("{releases}/{version}.tar.gz"), "data"]);
    }
    for archive in std::fs::read_dir(releases).unwrap() {
        let dir = certified_directory();
        run(dir.path(), "tar", &["-xzf", archive.unwrap().path().to_str().unwrap()]);
        let (_node, http) = serve(dir.path(), &[]);
        assert_eq!(call(&http, "GET /keys/saved"), (200, "\"red\"".into()));
        assert_eq!(put(&http, "logged", "green"), "\"blue\"");
    }
}
