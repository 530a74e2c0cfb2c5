//! `cargo xtask COMMAND`: the checks and tools of the repository.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Result, bail};
use xtask::{golden, graph, licences, tidy, verify};

const USAGE: &str = "cargo xtask COMMAND
  tidy                    check the rules of docs/style.md that neither the compiler nor clippy checks
  licences                check licences, banned packages and duplicate versions, offline
  verify                  run all quick checks: format, tidy, licences, clippy, docs
  fix                     let clippy and rustfmt correct the files
  golden [FILE] [--update]  run the golden scripts; --update writes the new output and shows the difference
  proto                   compile the .proto file of the gRPC interface
  hash [--update]         print the hashes that tie format documents to their code; --update writes them
  graph                   print the crates with their dependencies and sizes";

fn main() -> ExitCode {
    match run() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the command. Returns whether it succeeded.
fn run() -> Result<bool> {
    let root = root();
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match words.as_slice() {
        ["tidy"] => tidy::report(&root),
        ["licences"] => licences::report(&root),
        ["verify"] => verify::verify(&root),
        ["fix"] => verify::fix(&root),
        ["golden", rest @ ..] => golden::run(&root, rest),
        ["hash"] => tidy::docs::print_hashes(&root, false),
        ["hash", "--update"] => tidy::docs::print_hashes(&root, true),
        ["graph"] => graph::print(&root),
        ["proto"] => {
            // Regenerate the protobuf descriptor by running a test. Only tests can use the protobuf compiler, because it is a dev-dependency.
            let mut command = std::process::Command::new("cargo");
            command.args(["test", "-p", "quorate-server", "--lib", "the_descriptor_is_that_of_the_source"]);
            Ok(command.env("QUORATE_PROTO_UPDATE", "1").current_dir(&root).status()?.success())
        }
        [] | ["help" | "--help" | "-h"] => {
            println!("{USAGE}");
            Ok(true)
        }
        _ => bail!("unknown command: {}\n{USAGE}", words.join(" ")),
    }
}

/// The root directory of the workspace. `CARGO_MANIFEST_DIR` is read at run time, so that a binary built in another checkout
/// still checks the current one.
fn root() -> PathBuf {
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    let package = Path::new(&package);
    package.parent().unwrap_or(package).to_owned()
}
