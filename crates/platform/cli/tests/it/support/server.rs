//! A `quorate server` process for one test.

use std::ops::Deref;
use std::path::Path;
use std::process::Command;

use crate::support::dev::COMMAND_TIMEOUT;
use crate::support::run::{Run, binary, quorate};

/// A running `quorate server` process. Dropping this value kills the process.
pub(crate) struct Server(quorate_e2e::Server);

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
        Server(quorate_e2e::Server::spawn(command).expect("the node starts"))
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Run {
        let at = ["--endpoint", self.api.as_str()];
        quorate(&[&at[..], arguments].concat())
    }

    /// Sends a GET request without TLS, and returns the whole response.
    pub(crate) fn get(&self, path: &str) -> String {
        quorate_e2e::http::request(&self.api, "GET", path, &[], "").expect("the node responds")
    }

    /// Waits until the node has printed a line with `text`, and returns the first such line.
    pub(crate) fn logged(&self, text: &str) -> String {
        self.daemon.wait_for_line(text).expect("the node prints it")
    }
}

impl Deref for Server {
    type Target = quorate_e2e::Server;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

/// Removes the checkpoint that a node took when it stopped, so that it needs all of its log again.
pub(crate) fn remove_checkpoint(data_dir: &str) {
    for folder in ["snapshot", "state"] {
        let folder = Path::new(data_dir).join(folder);
        std::fs::remove_dir_all(&folder).expect("the node has stopped");
        std::fs::create_dir(&folder).expect("the data directory is writable");
    }
}
