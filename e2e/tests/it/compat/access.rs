//! The principals in the golden files. They only take effect on a node with certificates.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use quorate_e2e::process::Daemon;
use quorate_e2e::{free_address, quorate};
use tempfile::TempDir;

use super::golden::{SMALL_FILES, cluster_token};

/// Adds principals and a signed proposal to `data`. Saves a token and a signing key in `release`.
pub(super) fn record(data: &Path, release: &Path) {
    let node = SecureNode::start(data);
    node.run(None, "token create admin --role operator --certificate");
    let token = node.run(None, "token create ann --role proposer:life --role support");
    node.run(None, "key create ann --file ann.key");
    node.run(Some(&token), "create lifecycle/signed");
    node.run(Some(&token), "propose lifecycle/signed start --sign ann.key");
    fs::write(release.join("ann.token"), token).unwrap();
    fs::copy(node.directory.path().join("ann.key"), release.join("ann.key")).unwrap();
}

pub(super) fn check(data: &Path, release: &Path, is_restored: bool) {
    let node = SecureNode::start(data);
    let token = fs::read_to_string(release.join("ann.token")).unwrap();
    node.run(None, "history lifecycle/signed --verify");
    node.run(Some(&token), "get lifecycle/signed");
    let denied = node.output(Some(&token), "get stored/running");
    assert!(String::from_utf8_lossy(&denied.stderr).contains("requires the role"), "{denied:?}");
    // A key is bound to its cluster, and a restore makes a new one.
    if !is_restored {
        fs::copy(release.join("ann.key"), node.directory.path().join("ann.key")).unwrap();
        // The log's clock is ahead of this host's if the release was frozen at a later date.
        node.run(Some(&token), "create lifecycle/later");
        let later = node.run(Some(&token), "get lifecycle/later -o json");
        let later: serde_json::Value = serde_json::from_str(&later).unwrap();
        let until_ms = later["created_ms"].as_u64().unwrap() + 600_000;
        let propose = format!("propose lifecycle/later start --sign ann.key --until {until_ms}");
        node.run(Some(&token), &propose);
    }
}

struct SecureNode {
    process: Option<Daemon>,
    directory: TempDir,
    address: String,
}

impl SecureNode {
    fn start(data: &Path) -> SecureNode {
        let (directory, address) = (tempfile::tempdir().unwrap(), free_address().unwrap());
        let mut node = SecureNode { process: None, directory, address };
        let (host, _) = node.address.split_once(':').unwrap();
        for what in ["init", &format!("node 1={host}"), "client admin"] {
            node.run(None, &format!("cert {what} --dir certs"));
        }
        let at = |path| node.directory.path().join(path);
        fs::create_dir(at("only-ca")).unwrap();
        fs::copy(at("certs/ca.crt"), at("only-ca/ca.crt")).unwrap();
        fs::write(at("node.toml"), SMALL_FILES).unwrap();

        let mut server = Command::new(quorate().unwrap());
        server.args(["server", "--config", "node.toml", "--certs", "certs/node-1"]);
        server.args(["--listen-api", &node.address, "--listen-peer", &free_address().unwrap()]);
        server.envs([cluster_token(data)]);
        server.arg("--data-dir").arg(data).current_dir(&node.directory);
        let mut process = Daemon::spawn(&mut server).unwrap();
        process.wait_until(|| node.output(None, "machine list").status.success()).unwrap();
        node.process = Some(process);
        node
    }

    /// Runs the CLI with a token, or else with the certificate of `admin`.
    fn output(&self, token: Option<&str>, args: &str) -> Output {
        let mut command = Command::new(quorate().unwrap());
        command.env("QUORATE_ENDPOINTS", &self.address).env("QUORATE_TIMEOUT", "3m");
        command.env("QUORATE_CERTS", token.map_or("certs/client-admin", |_| "only-ca"));
        command.env("QUORATE_TOKEN", token.unwrap_or_default());
        command.args(args.split(' ')).current_dir(&self.directory).output().unwrap()
    }

    fn run(&self, token: Option<&str>, args: &str) -> String {
        let output = self.output(token, args);
        assert!(output.status.success(), "{args}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}
