//! `quorate codegen`. The directory `machines` has definitions, and `generated` their code.

mod interop;
mod rust;

use std::fs;
use std::path::{Path, PathBuf};

use crate::support::dev::Dev;
use crate::support::run::{quorate, write};

const MACHINES: [&str; 4] = ["empty", "lamp", "nasty", "wildcard"];

/// A path from the root of the repository.
fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(path)
}

/// A path from the directory of this file.
fn here(path: &str) -> PathBuf {
    repository("crates/platform/cli/tests/it/codegen").join(path)
}

fn definition(name: &str) -> String {
    here(&format!("machines/{name}.toml")).to_string_lossy().into_owned()
}

/// The code blocks in this language in the guide, which together form one file.
fn guide_block(language: &str) -> String {
    let page = fs::read_to_string(repository("docs/guides/codegen.md")).expect("the guide exists");
    let blocks = page.split("```").filter_map(|it| it.strip_prefix(language)?.strip_prefix('\n'));
    blocks.collect()
}

/// Checks a generated file of the repository, or with `QUORATE_PAGE_UPDATE` writes it.
fn check_committed(definition: &Path, file: &Path) {
    let mut arguments = vec!["codegen".as_ref(), definition, "--file".as_ref(), file];
    if std::env::var_os("QUORATE_PAGE_UPDATE").is_none() {
        arguments.push("--check".as_ref());
    }
    let run = quorate(&arguments);
    assert_eq!(run.code, 0, "{}To update it, set QUORATE_PAGE_UPDATE=1.", run.stderr);
}

#[test]
fn the_output_matches_the_snapshots() {
    for name in MACHINES {
        for extension in ["py", "ts", "rs"] {
            let file = here(&format!("generated/{name}.{extension}"));
            check_committed(definition(name).as_ref(), &file);
        }
    }
}

#[test]
fn the_examples_of_the_clients_are_up_to_date() {
    for (definition, file) in [
        ("clients/python/examples/jobs.toml", "clients/python/examples/jobs.py"),
        ("clients/typescript/examples/jobs.toml", "clients/typescript/examples/jobs.ts"),
        ("examples/worker/jobs.toml", "examples/worker/src/jobs.rs"),
    ] {
        check_committed(&repository(definition), &repository(file));
    }
}

#[test]
fn check_fails_unless_the_file_is_current_and_writes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("types.py").to_string_lossy().into_owned();
    let run = |name: &str, more: &[&str]| {
        quorate(&[&["codegen", &definition(name), "--file", &file], more].concat())
    };
    run("empty", &["--check"]).check(1, &["err:types.py does not exist"]);
    assert!(!Path::new(&file).exists());
    run("empty", &[]).check(0, &[]);
    let code = fs::read_to_string(&file).unwrap();
    assert_eq!(quorate(&["codegen", &definition("empty"), "--lang", "python"]).stdout, code);
    run("empty", &["--check"]).check(0, &[]);
    run("wildcard", &["--check"]).check(1, &["err:types.py is out of date"]);
    run("empty", &["--check", "--lang", "rust"]).check(1, &["err:out of date"]);

    let invalid = write(dir.path(), "invalid.toml", "format = 1");
    quorate(&["codegen", &invalid, "--file", &file]).check(1, &["err:the definition is invalid"]);
    assert_eq!(fs::read_to_string(&file).unwrap(), code);

    fs::write(&file, code.replace('\n', "\r\n")).unwrap();
    run("empty", &["--check"]).check(0, &[]);
    run("wildcard", &[]).check(0, &[]);
    run("wildcard", &["--check"]).check(0, &[]);
}

#[test]
fn incomplete_arguments_are_usage_errors() {
    for (arguments, expected) in [
        ("a.toml", "err:--lang"),
        ("a.toml --lang rust --check", "err:--file"),
        ("a.toml --file types.go", "err:pass --lang"),
        ("a.toml --lang rust --version 1", "err:only to a machine in the cluster"),
        ("a.yaml --lang rust", "err:neither a .toml or .json file nor a machine"),
    ] {
        let arguments: Vec<&str> = ["codegen"].into_iter().chain(arguments.split(' ')).collect();
        quorate(&arguments).check(2, &[expected]);
    }
}

#[test]
#[ignore = "needs server processes"]
fn a_machine_in_the_cluster_gives_the_same_code_as_its_file() {
    let dir = tempfile::tempdir().unwrap();
    let dev = Dev::start(1, &dir.path().join("data"));
    let first = fs::read_to_string(definition("nasty")).unwrap();
    let second = write(dir.path(), "2.toml", first.replace("version = 1", "version = 2"));
    dev.run(&["apply", &definition("nasty"), &second]).check(0, &[]);

    let old = dev.run(&["codegen", "default", "--lang", "typescript", "--version", "1"]);
    assert_eq!(old.check(0, &[]).stdout, include_str!("generated/nasty.ts"));
    dev.run(&["codegen", "default", "--lang", "typescript"]).check(0, &["out:from version 2"]);
    dev.run(&["codegen", "defaults", "--lang", "rust"]).check(5, &[r#"err:mean "default""#]);
}
