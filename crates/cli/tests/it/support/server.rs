//! A `quorate server` process for one test.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, ChildStderr, Command, Stdio};
use std::sync::mpsc;

use crate::support::dev::{COMMAND_TIMEOUT, DEADLINE};
use crate::support::run::{Run, binary, quorate};

/// The capacity of the queue of stderr lines: more than a node writes during a test.
const MAX_LINES: usize = 10_000;

/// A running `quorate server` process. Dropping this value kills the process.
pub(crate) struct Server {
    child: Child,
    pub(crate) api: String,
    peer: String,
    /// What the node wrote to stderr until it listened. `lines` has the rest.
    startup: Vec<String>,
    lines: mpsc::Receiver<String>,
}

impl Server {
    /// Starts the node on free ports. See [`Server::start_on`].
    pub(crate) fn start(arguments: &[&str]) -> Server {
        Server::start_on("127.0.0.1:0", "127.0.0.1:0", arguments)
    }

    /// Starts the node on the given addresses and waits until it listens. If it has a new
    /// `--data-dir`, and `arguments` name no other nodes, initializes it as a cluster of one.
    pub(crate) fn start_on(api: &str, peer: &str, arguments: &[&str]) -> Server {
        let value = |flag: &str| arguments.iter().skip_while(|it| **it != flag).nth(1).copied();
        let is_new = value("--data-dir").is_some_and(|dir| !Path::new(dir).join("NODE").exists());
        let may_have_peers = arguments
            .iter()
            .any(|it| ["--join", "--config"].contains(it) || it.starts_with("cluster.members="));
        let server = Server::start_without_init(api, peer, arguments);
        if is_new && !may_have_peers {
            let certs = value("--certs").map_or(Vec::new(), |certs| vec!["--certs", certs]);
            server.init(&certs).check(0, &["out:initialized cluster"]);
        }
        server
    }

    /// Starts the node on the given addresses and waits until it listens.
    pub(crate) fn start_without_init(api: &str, peer: &str, arguments: &[&str]) -> Server {
        let ports = ["--listen-api", api, "--listen-peer", peer];
        let arguments = [&["server"], arguments, &ports[..]].concat();
        Server::spawn(&mut binary(&arguments))
    }

    /// Runs `quorate cluster init` with the additional `flags` against this node.
    pub(crate) fn init(&self, flags: &[&str]) -> Run {
        self.run(&[&["--timeout", COMMAND_TIMEOUT, "cluster", "init"], flags].concat())
    }

    /// Runs a command that starts a node, and waits until the node listens.
    pub(crate) fn spawn(command: &mut Command) -> Server {
        let mut child = command.stderr(Stdio::piped()).spawn().expect("the binary runs");
        let lines = lines(child.stderr.take().expect("stderr is piped"));
        let mut startup = Vec::new();
        let output = until(&lines, |line| {
            startup.push(line.to_owned());
            line.contains("clients http")
        });
        let mut words = output.split_whitespace();
        let api = words
            .find_map(|word| word.strip_prefix("http://").or_else(|| word.strip_prefix("https://")))
            .expect("an address");
        let api = api.trim_end_matches(',').to_owned();
        let peer = words.last().expect("an address").to_owned();
        Server { child, api, peer, startup, lines }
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

    /// Sends a GET request without TLS, and returns the whole response.
    pub(crate) fn get(&self, path: &str) -> String {
        let mut stream = TcpStream::connect(&self.api).expect("the node listens");
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n").expect("the node reads");
        std::io::read_to_string(stream).expect("the node responds")
    }

    /// Sends SIGTERM to the process.
    pub(crate) fn terminate(&self) {
        let sent = Command::new("kill").args(["-TERM", &self.child.id().to_string()]).status();
        assert!(sent.expect("kill runs").success(), "the signal was not sent");
    }

    /// Waits for the end of the process, and returns its exit code.
    pub(crate) fn wait(mut self) -> Option<i32> {
        self.child.wait().expect("the child can be waited for").code()
    }

    /// Waits for the next line on the server's stderr for which `predicate` is true.
    pub(crate) fn until(&self, predicate: impl Fn(&str) -> bool) -> String {
        until(&self.lines, predicate)
    }

    /// Waits for a line with `text` that may come before or after the node begins to listen.
    pub(crate) fn until_logged(&self, text: &str) {
        if !self.startup.iter().any(|line| line.contains(text)) {
            self.until(|line| line.contains(text));
        }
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
fn until(lines: &mpsc::Receiver<String>, mut predicate: impl FnMut(&str) -> bool) -> String {
    let mut output = Vec::new();
    loop {
        match lines.recv_timeout(DEADLINE) {
            Ok(line) if predicate(&line) => return line,
            Ok(line) => output.push(line),
            Err(error) => panic!("{error}; it said {output:#?}"),
        }
    }
}
