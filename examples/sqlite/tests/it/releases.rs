//! What a release of the library has stored opens in this one. `tests/releases` has an archive of each,
//! with a data directory whose last deposit is only in the log, and a backup.

use std::fs;
use std::path::Path;
use std::process::Command;

use quorate::recovery::{RestoreOptions, restore};
use quorate::{BoxError, Config, Node, NodeBuilder};
use sqlite::Bank;

use crate::deposit;

async fn start(builder: NodeBuilder<Bank>) -> Result<Node<Bank>, BoxError> {
    let mut config = Config::default();
    config.max_command_bytes = 16 << 10;
    config.segment_bytes = 128 << 10;
    Ok(builder.config(config).start(Bank::default()).await?)
}

fn tar(dir: &Path, flags: &str, archive: &Path, files: &[&str]) {
    let status = Command::new("tar").arg(flags).arg(archive).args(files).current_dir(dir).status();
    assert!(status.expect("tar is installed").success());
}

async fn record(archive: &Path) -> Result<(), BoxError> {
    let dir = tempfile::tempdir()?;
    let node = start(Node::builder(dir.path().join("data")).init(true)).await?;
    node.propose(deposit("ada", 7)).await?;
    node.snapshot().await?;
    let backup = node.backup().await?.collect::<Result<Vec<_>, _>>()?;
    fs::write(dir.path().join("backup"), backup.concat())?;
    node.propose(deposit("ada", 20)).await?;
    node.shutdown_now().await?;
    tar(dir.path(), "-czf", archive, &["data", "backup"]);
    Ok(())
}

/// With `RECORD_RELEASE=VERSION`, this first records the build as that release.
#[tokio::test(flavor = "multi_thread")]
async fn the_data_and_the_backup_of_each_release_continue() -> Result<(), BoxError> {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases");
    if let Ok(version) = std::env::var("RECORD_RELEASE") {
        record(&releases.join(version + ".tar.gz")).await?;
    }
    for archive in fs::read_dir(releases)? {
        let dir = tempfile::tempdir()?;
        let path = |name| dir.path().join(name);
        tar(dir.path(), "-xzf", &archive?.path(), &[]);
        let new = restore(path("backup"), path("restored"), &RestoreOptions::default())?;
        let restored = Node::builder(path("restored")).id(new.node).cluster_token(new.token);
        for (builder, cents) in [(Node::builder(path("data")), 27), (restored, 7)] {
            let node = start(builder).await?;
            node.propose(deposit("ada", 100)).await?;
            assert_eq!(node.read(|bank| bank.balance("ada")).await?, cents + 100);
            node.stop().await?;
        }
    }
    Ok(())
}
