//! A real S3 server: SeaweedFS, which `.ci/install-tools` installs.

use std::process::Command;

use anyhow::Result;

use crate::fault::process::{pause, signal};
use crate::process::Daemon;
use crate::{free_address, http};

/// The access key that the server accepts.
pub const ACCESS_KEY: &str = "e2e-access-key";
/// Its secret.
pub const SECRET_KEY: &str = "e2e-secret-key";

/// A running server with the bucket `backups`.
pub struct S3 {
    daemon: Daemon,
    address: String,
    _dir: tempfile::TempDir,
}

impl S3 {
    /// Starts a server on free ports, and waits until it stores objects.
    pub fn start() -> Result<S3> {
        let dir = tempfile::tempdir()?;
        let mut command = Command::new("weed");
        command.current_dir(dir.path());
        command.env("AWS_ACCESS_KEY_ID", ACCESS_KEY).env("AWS_SECRET_ACCESS_KEY", SECRET_KEY);
        command.args(["server", "-dir=.", "-s3", "-s3.port.iceberg=0"]);
        // By default, SeaweedFS accepts no write if less than 1 % of the host's disk is free, and a
        // single master still holds an election.
        command.args(["-volume.minFreeSpace=0", "-master.peers=none"]);
        command.args(["-volume.max=100", "-master.volumeSizeLimitMB=256"]);
        command.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
        let mut listen = |flag: &str| {
            let address = free_address()?;
            command.arg(format!("-{flag}={}", address.rsplit(':').next().unwrap_or_default()));
            anyhow::Ok(address)
        };
        listen("master.port")?;
        listen("volume.port")?;
        for service in ["master", "volume", "filer", "s3"] {
            listen(&format!("{service}.port.grpc"))?;
        }
        let (filer, address) = (listen("filer.port")?, listen("s3.port")?);
        command.arg(format!("-ip={}", address.split(':').next().unwrap_or_default()));
        let mut daemon = Daemon::spawn(&mut command)?;
        // The filer needs no signature, and a directory in it is a bucket. A write that arrives during
        // the start can hang, so each attempt has a short timeout.
        let write = || {
            let mut curl = Command::new("curl");
            curl.args(["-sS", "--fail", "--max-time", "3", "-X", "PUT", "--data", "ready"]);
            curl.arg(format!("http://{filer}/buckets/backups/probe")).output()
        };
        let is_ready = || {
            http::is_ok(&address, "/status") && write().is_ok_and(|output| output.status.success())
        };
        daemon.wait_until(is_ready)?;
        Ok(S3 { daemon, address, _dir: dir })
    }

    /// The environment with which Quorate uses this server.
    pub fn env(&self) -> Vec<(String, String)> {
        let endpoint = format!("http://{}", self.address);
        let variables = [
            ("AWS_ENDPOINT_URL", endpoint.as_str()),
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
        ];
        variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    }

    /// Makes all requests hang.
    pub fn pause(&self) -> Result<()> {
        pause(self.daemon.pid())
    }

    /// Ends a [`pause`](Self::pause).
    pub fn resume(&self) -> Result<()> {
        signal(self.daemon.pid(), "CONT")
    }
}
