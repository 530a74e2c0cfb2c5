//! A `quorate server` process for one test.

use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStderr, Stdio};
use std::sync::mpsc;

use crate::support::dev::DEADLINE;
use crate::support::run::{Run, binary, quorate};

/// The capacity of the queue of stderr lines: more than a node writes during a test.
const MAX_LINES: usize = 10_000;

/// A running `quorate server` process. Dropping this value kills the process.
pub(crate) struct Server {
    child: Child,
    pub(crate) api: String,
    peer: String,
    lines: mpsc::Receiver<String>,
}

impl Server {
    /// Starts the node on free ports and waits until it listens.
    pub(crate) fn start(arguments: &[&str]) -> Server {
        Server::start_on("127.0.0.1:0", "127.0.0.1:0", arguments)
    }

    /// Starts the node on the given addresses and waits until it listens.
    pub(crate) fn start_on(api: &str, peer: &str, arguments: &[&str]) -> Server {
        let ports = ["--listen-api", api, "--listen-peer", peer];
        let arguments = [&["server"], arguments, &ports[..]].concat();
        Server::spawn(&mut binary(&arguments))
    }

    /// Runs a command that starts a node, and waits until the node listens.
    pub(crate) fn spawn(command: &mut std::process::Command) -> Server {
        let mut child = command.stderr(Stdio::piped()).spawn().expect("the binary runs");
        let lines = lines(child.stderr.take().expect("stderr is piped"));
        let output = until(&lines, |line| line.contains("clients http"));
        let mut words = output.split_whitespace();
        let api = words
            .find_map(|word| word.strip_prefix("http://").or_else(|| word.strip_prefix("https://")))
            .expect("an address");
        let api = api.trim_end_matches(',').to_owned();
        let peer = words.last().expect("an address").to_owned();
        Server { child, api, peer, lines }
    }

    /// The address for clients.
    pub(crate) fn address(&self) -> &str {
        &self.api
    }

    /// The address for peers.
    pub(crate) fn peer_address(&self) -> &str {
        &self.peer
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Run {
        let at = ["--endpoint", self.api.as_str()];
        quorate(&[&at[..], arguments].concat())
    }

    /// Waits for the next line on the server's stderr for which `predicate` is true.
    pub(crate) fn until(&self, predicate: impl Fn(&str) -> bool) -> String {
        until(&self.lines, predicate)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The lines on stderr. A thread reads them all the time, so that the binary never waits.
fn lines(stderr: ChildStderr) -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::sync_channel(MAX_LINES);
    std::thread::spawn(move || {
        let output = BufReader::new(stderr).lines().map_while(Result::ok);
        output.map(|line| sender.send(line)).take_while(Result::is_ok).for_each(drop);
    });
    lines
}

/// The first line for which `predicate` is true.
fn until(lines: &mpsc::Receiver<String>, predicate: impl Fn(&str) -> bool) -> String {
    let mut output = Vec::new();
    loop {
        match lines.recv_timeout(DEADLINE) {
            Ok(line) if predicate(&line) => return line,
            Ok(line) => output.push(line),
            Err(error) => panic!("{error}; it said {output:#?}"),
        }
    }
}
