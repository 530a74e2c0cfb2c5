//! Runs the console blocks of the documentation and compares the output.

use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_api::token::{Etag, TaskId};

use crate::support::dev::{COMMAND_TIMEOUT, Dev};
use crate::support::run::{Run, quorate, write};
use crate::support::server::Server;

/// A command in the documentation, and the output that the documentation shows for it.
pub(crate) struct Example {
    pub(crate) command: String,
    expected: String,
}

/// The source tree whose documentation is tested. `QUORATE_DOCUMENTED` names that of an earlier release.
pub(crate) fn repository() -> PathBuf {
    let own = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    std::env::var_os("QUORATE_DOCUMENTED").map_or_else(own, PathBuf::from)
}

pub(crate) fn page(name: &str) -> String {
    let path = repository().join("docs").join(name);
    std::fs::read_to_string(path).expect("the page is part of the project")
}

/// The names of all pages, such as `guides/queues.md`, without the decision records.
pub(crate) fn pages() -> Vec<String> {
    let docs = repository().join("docs");
    let mut names = vec!["../README.md".to_owned()];
    for kind in ["tutorials", "guides", "reference", "explanation", "library", "internals"] {
        for entry in std::fs::read_dir(docs.join(kind)).expect("the directory exists") {
            names.push(format!("{kind}/{}", entry.expect("an entry").file_name().display()));
        }
    }
    names.sort();
    names
}

/// Returns the commands in the `console` blocks of a document.
///
/// Also creates the document's example files in `dir`. An example file appears in the document as a
/// line with the file name, followed by a code block with the content.
pub(crate) fn examples(name: &str, dir: &Path) -> Vec<Example> {
    let mut found: Vec<Example> = Vec::new();
    let mut block: Option<(String, String)> = None;
    let mut named = None;
    for line in page(name).lines() {
        match (&mut block, line.strip_prefix("```")) {
            (None, Some(kind)) => block = Some((kind.to_owned(), String::new())),
            (Some((kind, text)), Some(_)) => {
                if kind != "console"
                    && let Some(name) = named.take()
                {
                    let path: PathBuf = dir.join(name);
                    std::fs::write(path, text).expect("the test's directory can be written");
                }
                block = None;
            }
            (Some((kind, _)), None) if kind == "console" => match line.strip_prefix("$ ") {
                Some(command) => {
                    found.push(Example { command: command.to_owned(), expected: String::new() });
                }
                None => {
                    let example = found.last_mut().expect("a console block begins with a command");
                    // A quote that opens at the end of a line continues the command until it closes.
                    let so_far = format!("{}\n", example.command);
                    if so_far.split_once(" '\n").is_some_and(|(_, quoted)| !quoted.contains('\'')) {
                        example.command = so_far + line;
                    } else {
                        example.expected.push_str(line);
                        example.expected.push('\n');
                    }
                }
            },
            (Some((_, text)), None) => {
                text.push_str(line);
                text.push('\n');
            }
            (None, None) if line.is_empty() => {}
            (None, None) => {
                let name = line.strip_prefix('`').and_then(|rest| rest.strip_suffix("`:"));
                named = name.map(str::to_owned);
            }
        }
    }
    found
}

/// The output without values that differ from run to run: times, hashes, entry ids, rates, and the
/// widths of columns.
fn masked(text: &str) -> String {
    let mut lines = Vec::new();
    // A command prints `waiting:` whenever a response takes more than a second.
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with("waiting: ")) {
        let words = line.split_whitespace().map(|word| {
            let bare = word.trim_end_matches([',', ':', '.']);
            let digits =
                |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
            let is_entry =
                bare.split_once(':').is_some_and(|(term, index)| digits(term) && digits(index));
            let is_time = bare.len() == 24 && bare.ends_with('Z');
            let is_hash = bare.len() >= 12 && bare.bytes().all(|byte| byte.is_ascii_hexdigit());
            let is_token = bare.parse::<Etag>().is_ok() || bare.parse::<TaskId>().is_ok();
            if is_entry || is_time || is_hash || is_token {
                "#".to_owned()
            } else if let [parent, invocation, index] = word.split('.').collect::<Vec<_>>()[..]
                && parent.contains('/')
                && digits(invocation)
            {
                // The default id of a child depends on the invocations of the earlier pages.
                format!("{parent}.#.{index}")
            } else {
                without_numbers_of_json(word)
            }
        });
        let mut words = words.collect::<Vec<_>>();
        // Mask the Raft term in the table of `quorate recover`, because the number of elections
        // differs from run to run.
        if let [node, term, last, ..] = &mut words[..]
            && node.starts_with('n')
            && last == "#"
        {
            *term = "#".to_owned();
        }
        // A node hears of the workers of the others only after a second.
        if text.contains("WORKERS")
            && let [task, _status, _scheduled, _ready, _running, _failed, workers, ..] =
                &mut words[..]
            && task.contains('/')
        {
            *workers = "#".to_owned();
        }
        let is_rate =
            matches!(words.first().map(String::as_str), Some("elapsed" | "rate" | "bytes"));
        lines.push(if is_rate { words[0].clone() } else { words.join(" ") });
    }
    lines.join("\n")
}

/// Replaces the timestamps, log indices, sizes and positions in a chunk of JSON by `#`.
fn without_numbers_of_json(word: &str) -> String {
    let mut word = word.to_owned();
    for name in [
        "\"created_ms\":",
        "\"since_ms\":",
        "\"changed_ms\":",
        "\"index\":",
        "\"used_bytes\":",
        "\"feed_bytes\":",
        "\"position\":",
        "\"etag\":",
        "\"lease\":",
    ] {
        if let Some(start) = word.find(name).map(|at| at + name.len()) {
            let end = word[start..].find([',', '}']).map_or(word.len(), |len| start + len);
            word.replace_range(start..end, "#");
        }
    }
    word
}

/// Runs a shell script in `dir`, with the binary under test in its `PATH`.
pub(crate) fn shell(script: &str, dir: &Path, endpoints: &str) -> Run {
    let binary = Path::new(env!("CARGO_BIN_EXE_quorate"));
    let directory = binary.parent().expect("the binary lies in a directory").to_string_lossy();
    let output = Command::new("sh")
        .args(["-c", script])
        .env_clear()
        .env("PATH", format!("{directory}:/usr/bin:/bin"))
        .env("QUORATE_ENDPOINTS", endpoints)
        .env("QUORATE_TIMEOUT", COMMAND_TIMEOUT)
        .current_dir(dir)
        .output()
        .expect("a shell runs");
    Run::of(&output)
}

/// Runs the example commands of a documentation page, with `dir` as the working directory. Compares
/// their output with the output shown on the page. A command must fail if and only if the page
/// shows an error for it. If a command ends with `; echo $?`, its exit code must match the code on
/// the page instead.
pub(crate) fn run(examples: Vec<Example>, dir: &Path, endpoints: &str) {
    assert!(!examples.is_empty(), "the page lost its examples");
    for Example { command, expected } in examples {
        let bare = command.strip_suffix("; echo $?");
        let run = shell(bare.unwrap_or(&command), dir, endpoints);
        let code = if bare.is_some() { format!("{}\n", run.code) } else { String::new() };
        let now = format!("{}{}{code}", run.stdout, run.stderr);
        assert_eq!(masked(&now), masked(&expected), "$ {command}\nsays now:\n{now}");
        let fails = expected.lines().any(|line| line.starts_with("error: "));
        assert!(bare.is_some() || (run.code != 0) == fails, "$ {command} ends with {}", run.code);
    }
}

/// Pages whose commands need more than a node and a shell. Each has a test that names it.
const PAGES_WITH_THEIR_OWN_TEST: &[&str] = &[
    "guides/http-api.md",
    "guides/lost-quorum.md",
    "reference/cli.md",
    "reference/http.md",
    "tutorials/first-cluster.md",
    "tutorials/pipeline.md",
    "tutorials/shop.md",
    "tutorials/workers.md",
];

/// All pages share one node, as they do for a reader, so no two may define the same machine. Set
/// `QUORATE_PAGE` to a name such as `guides/queues.md` to run only that page.
#[test]
#[ignore = "needs server processes"]
fn console_blocks_show_the_real_output() {
    let mut names = std::env::var("QUORATE_PAGE").map_or_else(|_| pages(), |name| vec![name]);
    names.retain(|name| !PAGES_WITH_THEIR_OWN_TEST.contains(&name.as_str()));
    names.retain(|name| page(name).contains("```console"));
    assert!(!names.is_empty(), "no page has commands");
    let data = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, data.path());
    for name in names {
        println!("following {name}");
        let dir = tempfile::tempdir().expect("a directory");
        run(examples(&name, dir.path()), dir.path(), &dev.endpoints);
    }
}

/// This is the one test with server processes that is not ignored.
#[test]
fn the_walk_through_of_the_readme_works_on_three_nodes() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(3, &dir.path().join("data"));
    run(examples("../README.md", dir.path()), dir.path(), &dev.endpoints);
}

#[test]
#[ignore = "needs server processes"]
fn cli_docs_match_the_output() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    let examples = examples("reference/cli.md", dir.path());
    run(examples, dir.path(), &dev.endpoints);
}

#[test]
fn the_xstate_guide_works() {
    let dir = tempfile::tempdir().expect("a directory");
    let examples = examples("guides/xstate.md", dir.path());
    run(examples, dir.path(), "");
    let sh = |script: &str| shell(script, dir.path(), "");
    sh("quorate check upload.toml").check(1, &["err:TODO: guard canRetry"]);
    sh("quorate convert upload.toml").check(1, &["err:cannot convert upload.toml"]);
    sh("sed 's/TODO: guard canRetry/ctx.attempts < 3/' upload.toml > a.toml").check(0, &[]);
    sh("quorate check --strict a.toml && quorate convert a.toml > a.json").check(0, &[]);
    sh("quorate convert a.json | cmp - a.toml").check(0, &[]);
    sh("quorate convert a.json --to json > b.json").check(0, &[]);
    sh("quorate convert b.json --to xstate | cmp - a.json").check(0, &[]);
    sh("quorate convert b.json").check(1, &["err:--to xstate"]);
    sh("quorate convert a.toml --to json").check(2, &["err:is a definition"]);
    sh("quorate diagram a.toml --format dot").check(0, &["out:digraph \"upload\""]);
    let schema = sh("quorate schema").check(0, &[]).stdout.clone();
    assert_eq!(schema, include_str!("../../../definition/schema.json"));
}

#[test]
#[ignore = "needs server processes"]
fn the_templates_have_no_warnings_and_their_commands_work() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    let sh = |script: &str| shell(script, dir.path(), &dev.endpoints);
    for (template, expected) in [("queue", "out:(done process)"), ("order", "out:Shipped")] {
        let init = format!("quorate init {template} my-{template}");
        let printed = sh(&init).check(0, &["out:Wrote my-"]).stdout.clone();
        sh(&format!("quorate check --strict my-{template}.toml")).check(0, &[]);
        let (_, commands) = printed.split_once("\n\n").expect("it prints commands");
        sh(&format!("set -e\n{commands}")).check(0, &[expected]);

        let file = write(dir.path(), &format!("my-{template}.toml"), "precious");
        sh(&init).check(1, &["err:already exists"]);
        assert_eq!(std::fs::read_to_string(file).expect("the file is still there"), "precious");
    }
    for name in ["../escape", "lifecycle"] {
        sh(&format!("quorate init queue {name}")).check(2, &[]);
    }
    // The optional lines must be valid too.
    sh("quorate init queue q").check(0, &[]);
    let template =
        sh(r"sed -E 's/^# ([a-z]+ = )/\1/' q.toml").check(0, &["out:\nordered"]).stdout.clone();
    let fields = "[context]\ntenant.type = 'string'\npriority.type = 'int'\n";
    write(dir.path(), "all.toml", template.replace("[context]\n", fields));
    sh("quorate check all.toml").check(0, &[]);
}

/// Every command in docs/guides/lost-quorum.md must work, because an operator first uses that
/// document in an emergency.
///
/// Known bug (etcd #12186): there is no way to recover from a lost quorum.
#[test]
#[ignore = "needs server processes"]
fn the_lost_quorum_guide_works() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(5, dir.path());
    dev.run(&["create", "lifecycle/a"]).check(0, &["out:Init"]);
    // Wait until all nodes have all log entries, because the output in `docs/guides/lost-quorum.md`
    // assumes that.
    dev.settle();
    dev.end("INT");
    let at = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    let survey = quorate(&["-o", "json", "recover", &at("n4"), &at("n5")]).json();
    let old = survey["cluster"].as_str().expect("the survey names the cluster");
    let mut examples = examples("guides/lost-quorum.md", dir.path());
    for example in &mut examples {
        if let Some((before, _)) = example.command.split_once("--abandon ") {
            example.command = format!("{before}--abandon {old}");
        }
    }
    run(examples, dir.path(), "");

    let server = Server::start(&["--config", &at("recovered/recovered.toml")]);
    server.run(&["get", "lifecycle/a"]).check(0, &["out:Init"]);
    let status = server.run(&["-o", "json", "cluster", "status"]).json();
    let members = status["members"].as_array().expect("the members");
    assert_eq!(
        (members.len(), members[0]["role"].as_str()),
        (1, Some("leader")),
        "one node, which leads"
    );
    let last = survey["survivors"][0]["last"]["index"].as_u64().expect("an entry");
    assert_eq!(members[0]["last"], last + 4, "LAST is what the survey said, and four more");
}

#[test]
#[ignore = "needs server processes"]
fn the_guides_to_children_and_messages_work() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    for name in ["guides/children.md", "guides/messages.md"] {
        let examples = examples(name, dir.path());
        run(examples, dir.path(), &dev.endpoints);
    }
    let sh = |script: &str| shell(script, dir.path(), &dev.endpoints);
    sh("quorate children delivery/7").check(0, &["out:box/7.1.1", "out:completed"]);
    write(
        dir.path(),
        "deliveries.jsonl",
        r#"{"id":"8","state":"Shipping","context":{"skus":["mug"]}}"#,
    );
    sh("quorate import deliveries.jsonl --machine delivery --start-children")
        .check(2, &["err:could start tasks of box"]);
    sh("quorate abandon delivery/7").check(4, &["err:not a child"]);

    // Machines that name each other can only be applied together.
    for (machine, other) in [("ping", "pong"), ("pong", "ping")] {
        let send = format!("{{ machine = '{other}', id = 'id', event = 'go' }}");
        let header = format!("format = 1\nmachine = '{machine}'\nversion = 1\ninitial = 'A'");
        write(
            dir.path(),
            &format!("{machine}.toml"),
            format!("{header}\nstates.A.on.go.send = {send}"),
        );
    }
    sh("quorate apply ping.toml").check(3, &[r#"err:machine "pong" does not exist"#]);
    sh("quorate apply ping.toml pong.toml").check(0, &[]);
    sh("sed 's/version = 1/version = 2/; s/on.go/on.other/' pong.toml > new.toml && quorate apply new.toml")
        .check(3, &["err:ping version 1 with pong version 2", "err:nothing was applied"]);
    sh("quorate apply --dry-run new.toml").check(3, &["out:- states.A.on.go"]);
    sh("quorate apply --force new.toml").check(0, &["out:changed", "err:warning: ping"]);
    sh("quorate apply --dry-run new.toml").check(0, &["out:unchanged"]);
    sh("quorate apply --dry-run --strict new.toml").check(3, &["err:has warnings"]);
    sh("quorate apply pong.toml").check(0, &["out:superseded", "err:--rollback"]);
    sh("quorate apply --rollback pong.toml").check(0, &["out:3        changed"]);
    sh("quorate apply --rollback pong.toml").check(0, &["out:3        unchanged"]);
    sh("quorate delete pong").check(4, &["err:named by ping version 1"]);
    sh("quorate delete pong --force").check(0, &[]);
}

/// The transaction in `docs/reference/machines.md` uses the queue of the guide, so it is tested
/// here too.
#[test]
#[ignore = "needs server processes"]
fn the_queue_guide_works() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    let examples = examples("guides/queues.md", dir.path());
    run(examples, dir.path(), &dev.endpoints);
    let sh = |script: &str| shell(script, dir.path(), &dev.endpoints);

    let page = page("reference/machines.md");
    let (_, section) = page.split_once("\n## Transactions\n").expect("the page has the section");
    let transaction = section.split("```").nth(1).and_then(|block| block.strip_prefix("sh"));
    let transaction = transaction.expect("the section has a script");
    write(dir.path(), "next.sh", format!("exec >&2; LEASE=$QUORATE_TASK_LEASE{transaction}"));
    sh(r#"quorate create mail/7 --context '{"to":"bob@example.com"}'"#).check(0, &[]);
    sh("quorate task run mail/send --max-tasks 1 -- sh next.sh").check(0, &[]);
    sh("quorate get mail/7 && quorate get mail/8").check(0, &["out:Sent", "out:Sending"]);
    sh("quorate transact next.json").check(4, &["err:lease_lost"]);
}

/// A block that starts with `[tasks.` replaces the settings at the end of its page's definition.
#[test]
fn the_task_settings_of_the_guides_are_valid() {
    for name in ["guides/queues.md", "guides/flow-control.md"] {
        let dir = tempfile::tempdir().expect("a directory");
        let guide = page(name);
        let mut blocks = guide.split("```").filter_map(|block| block.strip_prefix("toml\n"));
        let definition = blocks.next().expect("the page starts with a definition");
        let states = definition.split_once("[tasks.").map_or(definition, |(states, _)| states);
        let settings: Vec<&str> = blocks.filter(|block| block.starts_with("[tasks.")).collect();
        assert!(!settings.is_empty(), "{name} lost its settings");
        for text in settings {
            write(dir.path(), "all.toml", format!("{states}{text}"));
            shell("quorate check --strict all.toml", dir.path(), "").check(0, &[]);
        }
    }
}
