//! Follows the README and the tutorials, and checks the scripts and settings in the other guides.

use std::path::Path;
use std::process::Command;

use quorate_e2e::process::Daemon;

use crate::documentation::{examples, page, pages, repository, run, shell};
use crate::support::dev::Dev;
use crate::support::run::{eventually, quorate, write};

/// The language and the content of each code block.
fn blocks(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split("\n```").skip(1).step_by(2).filter_map(|block| block.split_once('\n'))
}

#[test]
#[ignore = "needs curl"]
fn the_first_tutorial_works() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(3, &dir.path().join("data"));
    let addresses = dev.endpoints.split(',').chain([dev.console.trim_end_matches('/')]);
    let mut examples = examples("tutorials/first-cluster.md", dir.path());
    for example in &mut examples {
        // A read can fail during an election.
        example.command = example.command.replace("curl -s ", "curl -fs --retry 9 ");
    }
    for (port, address) in [7480, 7490, 7500, 7482].into_iter().zip(addresses) {
        for example in &mut examples {
            example.command = example.command.replace(&format!("localhost:{port}"), address);
        }
    }
    run(examples, dir.path(), &dev.endpoints);
}

/// Follows the worker tutorial in `dir`. The last script of the section `language` starts the
/// worker, with `tools` in its `PATH`.
fn follow_the_worker_tutorial(language: &str, dir: &Path, tools: &Path) {
    assert!(tools.exists(), "{} is missing; run .ci/install-tools", tools.display());
    let dev = Dev::start(1, &dir.join("data"));
    let mut before = examples("tutorials/workers.md", dir);
    let first_wait = before.iter().position(|it| it.command.starts_with("quorate wait"));
    let after = before.split_off(first_wait.expect("the tutorial waits for a job"));
    run(before, dir, &dev.endpoints);

    let page = page("tutorials/workers.md");
    let section = page.split("\n##").find(|it| it.starts_with(&format!("# {language}\n")));
    let scripts = blocks(section.expect("the language has a section"));
    let (_, script) = scripts.filter(|(kind, _)| *kind == "sh").last().expect("a script");
    let (preparation, start) = script.rsplit_once('\n').expect("a script of several lines");
    let inherited = std::env::var("PATH").expect("PATH is set");
    let path = format!("{}:{inherited}", tools.display());
    let preparation = format!("set -e; PATH=${{PATH%%:*}}:'{path}'\n{preparation}");
    shell(&preparation, dir, &dev.endpoints).check(0, &[]);

    let mut command = Command::new("sh");
    command.args(["-c", &format!("exec {start}")]).current_dir(dir);
    command.env("PATH", path).env("QUORATE_ENDPOINTS", &dev.endpoints);
    let _worker = Daemon::spawn(&mut command).expect("a shell runs");
    // A reader sees the worker's warning before continuing.
    let failed = || dev.run(&["task", "list", "jobs", "--status", "failed"]);
    eventually(failed, |run| run.stdout.contains("empty"));
    run(after, dir, &dev.endpoints);
}

#[test]
#[ignore = "needs the Python client"]
fn the_worker_tutorial_works_in_python() {
    let dir = tempfile::tempdir().expect("a directory");
    follow_the_worker_tutorial("Python", dir.path(), &repository().join("target/clients/venv/bin"));
}

#[test]
#[ignore = "needs node and the TypeScript client"]
fn the_worker_tutorial_works_in_typescript() {
    let dir = tempfile::tempdir().expect("a directory");
    // This stands for `npm install`, which would need the network.
    let client = repository().join("clients/typescript");
    let modules = dir.path().join("node_modules");
    write(dir.path(), "package.json", r#"{"type": "module"}"#);
    std::fs::create_dir(&modules).expect("the directory can be written");
    for (name, target) in
        [("quorate", ""), ("@types", "node_modules/@types"), (".bin", "node_modules/.bin")]
    {
        std::os::unix::fs::symlink(client.join(target), modules.join(name)).expect("a link");
    }
    follow_the_worker_tutorial("TypeScript", dir.path(), &modules.join(".bin"));
}

#[test]
#[ignore = "needs server processes"]
fn scripts_that_need_only_the_cli_work() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    let sh = |script: &str| shell(&format!("set -e\n{script}"), dir.path(), &dev.endpoints);
    for name in [
        "reference/machines.md",
        "reference/deployments.md",
        "guides/backups.md",
        "guides/tracing.md",
        "guides/operations.md",
        "guides/disks.md",
    ] {
        let mut scripts = 0;
        for (kind, text) in blocks(&page(name)) {
            if kind == "toml" && text.contains("machine = \"order\"") {
                write(dir.path(), "order.toml", text);
                sh("quorate apply order.toml").check(0, &[]);
            } else if kind == "toml" && text.contains("machine = \"thumbnail\"") {
                write(dir.path(), "thumbnail.toml", text);
            } else if text.contains("s3://") || text.contains("--older-than 30d") {
                // These need a bucket, or old orders. `testing/e2e/tests/it/disks` runs such commands.
            } else if kind == "sh" && text.lines().all(|line| line.starts_with("quorate ")) {
                sh(text).check(0, &[]);
                scripts += 1;
            }
        }
        assert!(scripts > 0, "{name} lost its scripts");
    }
}

#[test]
fn documented_settings_are_valid() {
    let dir = tempfile::tempdir().expect("a directory");
    let text =
        ["guides/operations.md", "guides/nodes.md", "reference/settings.md"].map(page).concat();
    let files: Vec<_> = blocks(&text).filter(|(kind, _)| *kind == "toml").collect();
    assert!(files.len() >= 3, "the pages lost their examples");
    let sh = |script: &str| shell(script, dir.path(), "");
    sh("quorate cert init && quorate cert node 1=10.0.0.1").check(0, &[]);
    for (_, text) in files {
        write(dir.path(), "quorate.toml", text);
        sh("quorate config dump --certs certs/node-1").check(0, &["out:/var/lib/quorate"]);
    }
}

#[test]
fn the_settings_for_each_openid_provider_are_valid() {
    let dir = tempfile::tempdir().expect("a directory");
    let text = page("guides/sign-in.md");
    let files: Vec<_> = blocks(&text).filter(|(kind, _)| *kind == "toml").collect();
    assert!(files.len() >= 4, "the page lost its examples");
    let sh = |script: &str| shell(script, dir.path(), "");
    sh("quorate cert init && quorate cert node 1=10.0.0.1").check(0, &[]);
    for (_, text) in files {
        write(dir.path(), "quorate.toml", text);
        sh("quorate config dump --config quorate.toml --certs certs/node-1")
            .check(0, &["out:https://"]);
    }
}

/// The words of the first command in a line of a shell script.
fn words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut quote = None;
    for character in line.chars() {
        match (quote, character) {
            (None, '#' | ';' | '|' | '&' | '<' | '>' | '\\') => break,
            (None, ' ') => words.push(String::new()),
            (None, '\'' | '"') => quote = Some(character),
            _ if quote == Some(character) => quote = None,
            _ => words.last_mut().expect("there is a word").push(character),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

/// Many commands in the guides need other hosts, or show output that varies. With `--help` at the
/// end they do nothing, but their arguments are still parsed.
#[test]
#[ignore = "needs a long run"]
fn documented_commands_have_valid_arguments() {
    let parse = |arguments: &str| quorate(&[words(arguments), vec!["--help".to_owned()]].concat());
    parse("cluster status --misspelled").check(2, &["err:--misspelled"]);

    let mut commands = 0;
    for name in pages().into_iter().filter(|name| name != "reference/cli-reference.md") {
        for (_, text) in blocks(&page(&name)).filter(|(kind, _)| matches!(*kind, "sh" | "text")) {
            let prefix = if text.starts_with("$ ") { "$ quorate " } else { "quorate " };
            for arguments in text.lines().filter_map(|line| line.strip_prefix(prefix)) {
                let run = parse(arguments);
                assert_eq!(run.code, 0, "{name}: quorate {arguments}\n{}", run.stderr);
                commands += 1;
            }
        }
    }
    assert!(commands > 30, "only {commands} commands were found");
}
