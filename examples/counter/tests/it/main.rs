//! Tests the counter example end to end, with three processes that each have their own data
//! directory.

use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// Kills its process when dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        self.0.kill().expect("a child can be killed");
        self.0.wait().expect("a child can be waited for");
    }
}

const SOURCE: &str = include_str!("../../src/main.rs");

#[test]
fn the_tutorial_shows_the_example() {
    let page = include_str!("../../../../docs/library/tutorial.md");
    assert!(
        page.contains(SOURCE),
        "docs/library/tutorial.md is out of date: copy examples/counter/src/main.rs into it"
    );
}

#[test]
fn three_counters_agree_and_survive_a_kill() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    // No outgoing connection uses 127.77.0.1 as its source address, so the ports chosen here stay
    // free until the nodes start. On systems without that address, use localhost.
    let own = Ipv4Addr::new(127, 77, 0, 1);
    let host = if TcpListener::bind((own, 0)).is_ok() { own } else { Ipv4Addr::LOCALHOST };
    let listeners: Vec<TcpListener> =
        (0..3).map(|_| TcpListener::bind((host, 0)).expect("a free port")).collect();
    let address = |listener: &TcpListener| listener.local_addr().expect("bound").to_string();
    let peers = listeners.iter().map(address).collect::<Vec<_>>().join(",");
    drop(listeners);
    assert_eq!(add_five_on_each(dir.path(), &peers), [5, 10, 15], "applied once, in one order");
    assert_eq!(add_five_on_each(dir.path(), &peers), [20, 25, 30], "nothing was lost");
}

/// Runs three nodes until each has printed its total, kills them, and returns the sorted totals.
fn add_five_on_each(dir: &Path, peers: &str) -> Vec<u64> {
    let mut nodes: Vec<Process> = peers
        .split(',')
        .map(|address| {
            let mut command = Command::new(env!("CARGO_BIN_EXE_counter"));
            command.args([address, "5", peers]).current_dir(dir).stdout(Stdio::piped());
            Process(command.spawn().expect("the example starts"))
        })
        .collect();
    let mut totals: Vec<u64> = nodes
        .iter_mut()
        .map(|node| {
            let mut lines = BufReader::new(node.0.stdout.take().expect("piped")).lines();
            let mut total = || {
                let line = lines
                    .next()
                    .expect("the example prints two lines")
                    .expect("the output is UTF-8");
                line.rsplit(' ')
                    .next()
                    .and_then(|word| word.parse::<u64>().ok())
                    .expect("the line ends with a number")
            };
            let added = total();
            let read = total();
            assert!(read >= added, "a read sees the proposal before it: {read} after {added}");
            added
        })
        .collect();
    totals.sort_unstable();
    totals
}
