//! `cargo demo`: builds the web console if that is possible, and runs `quorate dev --demo` with the
//! remaining arguments.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use xtask_demo::{EMBEDDED_CONSOLE, build_console};

fn main() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    eprintln!("Building the web console");
    if let Err(error) = build_console(&root) {
        let has_old = root.join(EMBEDDED_CONSOLE).exists();
        let effect = if has_old { "with the console of an earlier build" } else { "without it" };
        eprintln!("warning: cannot build the web console: {error:#}\nThe cluster starts {effect}.");
    }

    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["run", "--locked", "--package", "quorate-cli", "--", "dev", "--demo"]);
    cargo.args(std::env::args_os().skip(1));
    // `cargo run` has set these. The build script of `ring` watches them, and would run again.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(name);
        }
    }
    // This process becomes the cluster, which therefore receives Ctrl-C itself.
    Err(cargo.exec()).context("cannot run cargo")
}
