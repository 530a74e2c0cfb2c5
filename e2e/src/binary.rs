//! Finds or builds the `quorate` binary, and runs it as a client.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};

/// The environment variable with the path of a prebuilt `quorate`. Inside network namespaces a test has no network to build it.
pub(crate) const BUILT: &str = "E2E_QUORATE";

/// The path of the binary `quorate`. Builds it first if necessary, with the same profile as the tests.
///
/// # Errors
/// If it does not build.
pub fn quorate() -> Result<&'static Path> {
    static BINARY: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let given = || std::env::var_os(BUILT).map(PathBuf::from);
    let built = BINARY.get_or_init(|| given().map_or_else(build, Ok).map_err(|error| format!("{error:#}")));
    built.as_deref().map_err(|error| anyhow::anyhow!("{error}"))
}

fn build() -> Result<PathBuf> {
    // The binary of the tests is in TARGET/PROFILE/deps.
    let own = std::env::current_exe()?;
    let profile = own.parent().and_then(Path::parent).context("a directory of the profile")?;
    let mut command = Command::new(env!("CARGO"));
    // Select the features that `cargo test --workspace` selects, so that its binary is up to date. `--examples` adds those of dev-dependencies.
    command.args(["build", "--quiet", "--workspace", "--bin", "quorate", "--examples", "--target-dir"]);
    command.arg(profile.parent().context("a target directory")?);
    command.args(["--profile", if profile.ends_with("release") { "release" } else { "test" }]);
    // Cargo sets these variables for the test. Build scripts watch them (that of `ring` does), and would run again if they were inherited.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    let status = command.current_dir(env!("CARGO_MANIFEST_DIR")).status().context("running cargo")?;
    ensure!(status.success(), "the binary quorate does not build");
    Ok(profile.join("quorate"))
}

/// The path of a file in `e2e/data`, which holds sample input, machine definitions and expected results.
pub fn data(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("data").join(name)
}

/// Runs the `quorate` CLI with these endpoints.
///
/// # Errors
/// If it cannot be started.
pub fn cli(endpoints: &str, args: &[&str]) -> Result<Output> {
    let mut command = Command::new(quorate()?);
    command.env("QUORATE_ENDPOINTS", endpoints).args(args).stdin(Stdio::null());
    command.output().context("running quorate")
}
