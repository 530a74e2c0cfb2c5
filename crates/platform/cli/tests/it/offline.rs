//! Tests of the CLI that need no cluster: help, usage errors, local checks, shell completions, and
//! the behaviour when no node responded.

use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use tokio::net::TcpSocket;

use crate::support::run::{Run, binary, quorate, write};

/// Regression test: with `QUORATE_ENDPOINTS` set, the usage line showed `--endpoint <URL,...>` as
/// if it were required.
#[test]
#[ignore = "needs a long run"]
fn the_usage_line_does_not_name_flags_that_the_environment_sets() {
    let run = |arguments: &[&str], timeout: &str| {
        let mut command = binary(arguments);
        let command =
            command.env("QUORATE_ENDPOINTS", "127.0.0.1:1").env("QUORATE_TIMEOUT", timeout);
        Run::of(&command.output().expect("the binary runs"))
    };
    let usage = run(&["get"], "5s");
    usage.check(2, &["err:Usage: quorate get"]);
    assert!(!usage.stderr.contains("--endpoint"), "{usage:#?}");
    run(&["machine", "list"], "2s").check(6, &["err:cannot connect to 127.0.0.1:1"]);
    run(&["machine", "list"], "soon").check(2, &["err:QUORATE_TIMEOUT `soon`"]);
}

#[test]
fn check_reports_every_error_with_its_location() {
    let dir = tempfile::tempdir().expect("a directory");
    let good = write(
        dir.path(),
        "door.toml",
        "format = 1\nmachine = \"door\"\nversion = 1\ninitial = \"Shut\"\n\n[states.Shut]\non.open = \"Open\"\n\n[states.Open]\non.shut = \"Shut\"\n",
    );
    quorate(&["check", &good]).check(0, &["out:ok", "out:door"]);
    let bad = write(
        dir.path(),
        "bad.toml",
        "format = 1\nmachine = \"door\"\nversion = 1\ninitial = \"Shut\"\ncolour = \"red\"\n\n[states.Shut]\non.open = \"Opne\"\n\n[states.Open]\non.shut = \"Shut\"\n",
    );
    let run = quorate(&["check", &good, &bad]);
    run.check(
        1,
        &[
            "err:colour",
            "err:Opne",
            "err:Open",
            "err:bad.toml:5",
            "err:bad.toml:8",
            "err:^",
            "out:invalid",
        ],
    );
    let report = quorate(&["check", &bad, "-o", "json"]);
    assert_eq!(
        report.check(1, &[]).json()[0]["errors"].as_array().map(Vec::len),
        Some(2),
        "{report:#?}"
    );
    let lonely = write(
        dir.path(),
        "lonely.toml",
        "format = 1\nmachine = \"lonely\"\nversion = 1\ninitial = \"A\"\n\n[states.A]\non.a = \"A\"\n\n[states.B]\non.b = \"A\"\n",
    );
    quorate(&["check", &lonely]).check(0, &["err:B", "out:ok"]);
    quorate(&["check", &lonely, "--strict"]).check(1, &["err:B", "out:invalid"]);
    quorate(&["check", "/does/not/exist.toml"]).check(1, &["err:cannot read /does/not/exist.toml"]);
    quorate(&["check", "definition.yaml"]).check(2, &["err:.toml or .json"]);
    // If one file is missing, `quorate check` still checks the other files.
    let all = ["check", "/does/not/exist.toml", &bad, "definition.yaml", &good];
    quorate(&all).check(
        2,
        &[
            "err:cannot read /does/not/exist",
            "err:Opne",
            "out:unreadable",
            "out:invalid",
            "out:ok",
            "err:3 of 4 files",
        ],
    );
    let report = quorate(&["check", "/does/not/exist.toml", &good, "-o", "json"]);
    let report = report.check(1, &[]).json();
    assert!(report[0]["error"].is_string() && report[1]["ok"] == true, "{report:#}");
}

#[test]
fn completions_exist_for_each_shell() {
    for shell in ["bash", "zsh", "fish"] {
        quorate(&["completions", shell])
            .check(0, &["out:quorate", "out:propose", "out:expect-revision"]);
    }
    quorate(&["completions", "cmd"]).check(2, &["err:bash"]);
}

#[test]
#[ignore = "needs a long run"]
fn connection_refused_exits_with_6_and_a_hint() {
    // The socket is bound but does not listen, so connections are refused and no other program gets
    // the port.
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("a free port");
    let address = socket.local_addr().expect("a bound socket has an address").to_string();
    let output = format!("err:cannot connect to {address}: connection refused");
    for command in [
        &["machine", "list"][..],
        &["get", "a/b"],
        &["propose", "a/b", "start"],
        &["cluster", "status"],
    ] {
        let arguments = [&["--endpoint", &address], command].concat();
        let run = quorate(&arguments);
        run.check(6, &[&output, "err:is `quorate dev`", "err:QUORATE_ENDPOINTS"]);
        // Regression test: the command printed "giving up after 10s" and then gave up immediately.
        assert!(!run.stderr.contains("giving up after"), "{run:#?}");
    }
}

#[test]
#[ignore = "needs a long run"]
fn an_import_retries_until_its_timeout() {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("a free port");
    let address = socket.local_addr().expect("a bound socket has an address").to_string();
    let dir = tempfile::tempdir().expect("a directory");
    let arguments = ["--endpoint", &address, "import", "--machine", "lifecycle", "--timeout"];
    // Regression test: an import waited for a minute without any message.
    let waiting = "err:waiting: no node responded: cannot connect to";
    let cases = [("10ms", "err:no response for"), ("4", waiting), ("4s", "err:see --timeout")];
    std::thread::scope(|scope| {
        for (timeout, words) in cases {
            let file = write(dir.path(), &format!("{timeout}.csv"), "id,state\na,Init\n");
            scope.spawn(move || {
                quorate(&[&arguments[..], &[timeout, &file]].concat())
                    .check(6, &[words, "err:connection refused"]);
            });
        }
    });
}

/// A node that hangs: it accepts connections and never responds. Returns its address and the first
/// lines of all requests so far.
fn hanging_node() -> (String, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("a bound socket has an address").to_string();
    let requests = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&requests);
    std::thread::spawn(move || {
        let read = |stream: TcpStream| {
            let seen = Arc::clone(&seen);
            std::thread::spawn(move || {
                for line in BufReader::new(stream).lines().map_while(Result::ok) {
                    if line.ends_with(" HTTP/1.1") {
                        seen.lock().expect("no panic holds it").push(line);
                    }
                }
            });
        };
        listener.incoming().map_while(Result::ok).for_each(read);
    });
    (address, requests)
}

/// Regression test: `import` with a timeout of 5 s ended after 20 s, because each call to a hanging
/// node had its own timeout of 12 s.
#[test]
fn no_call_outlasts_the_import_timeout() {
    let (address, _) = hanging_node();
    let dir = tempfile::tempdir().expect("a directory");
    let file = write(dir.path(), "rows.csv", "id,state\na,Init\n");
    let run = quorate(&[
        "--endpoint",
        &address,
        "import",
        &file,
        "--machine",
        "lifecycle",
        "--timeout",
        "1",
    ]);
    run.check(6, &["err:no response for", "err:did not respond within"]);
    let within =
        run.stderr.split("did not respond within ").nth(1).and_then(|rest| rest.split(' ').next());
    let within =
        within.and_then(|ms| ms.parse::<u64>().ok()).expect("the message has the time in ms");
    assert!(within <= 1_000, "{run:#?}");
}

/// Regression test: `list --timeout 2s` took 4 s. After the timeout, the command sent another
/// request, only to build a hint for the error message.
#[test]
#[ignore = "needs a long run"]
fn a_list_that_times_out_sends_no_further_request() {
    let (address, requests) = hanging_node();
    let run = quorate(&[
        "--endpoint",
        &address,
        "--timeout",
        "3s",
        "list",
        "lifecycle",
        "--state",
        "Init",
    ]);
    run.check(6, &["err:did not respond within"]);
    let requests = requests.lock().expect("no panic holds it").clone();
    assert!(!requests.is_empty(), "the node got the request");
    // While it waits, the command also asks for the status of the cluster.
    let is_expected = |line: &String| line.contains("/instances?") || line.contains("/v1/cluster");
    assert!(requests.iter().all(is_expected), "{requests:#?}");
}

/// Regression test: with `--timeout 150s`, a command gave up after six attempts.
#[test]
#[ignore = "needs a long run"]
fn a_command_keeps_trying_until_its_timeout() {
    let started = std::time::Instant::now();
    quorate(&["--endpoint", "127.0.0.1:1", "--timeout", "4s", "machine", "list"]).check(6, &[]);
    // A backoff of up to 2 s is left out if it would pass the deadline. Six attempts take under 1.6 s.
    assert!(started.elapsed().as_secs() >= 2);
}

/// Regression test: a command waited a minute for a response without printing the reason.
#[test]
#[ignore = "needs a long run"]
fn a_stalled_command_explains_the_wait_and_times_out() {
    // A node that hangs: it accepts connections and never responds.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = silent.local_addr().expect("a bound socket has an address").to_string();
    let mut child = binary(&["--endpoint", &address, "--timeout", "4s", "machine", "list"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary runs");
    let mut line = String::new();
    BufReader::new(child.stderr.take().expect("it is a pipe"))
        .read_line(&mut line)
        .expect("a line comes");
    assert!(
        line.starts_with(&format!("waiting: no node responded: {address} did not respond within")),
        "{line}"
    );
    assert!(line.contains("giving up after 4s; see --timeout"), "{line}");
    assert_eq!(child.wait().expect("it ended").code(), Some(6));
}

#[test]
fn a_closed_pipe_is_not_an_error() {
    for arguments in [&["completions", "bash"][..], &["--help"], &["config", "dump"]] {
        let mut child = binary(arguments)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the binary runs");
        drop(child.stdout.take());
        let output = child.wait_with_output().expect("it ends");
        Run::of(&output).check(0, &[]);
    }
}

#[test]
fn colours_are_for_terminals_only() {
    let run = quorate(&["check", "definition.yaml"]);
    assert!(!run.stderr.contains('\u{1b}'), "{run:#?}");
}

/// Regression test: there was no warning if every user could change the data directory.
///
/// Threat (etcd audit, finding 3): other users can write to an existing data directory.
#[cfg(unix)]
#[test]
fn a_world_writable_data_directory_gets_a_warning() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().to_string_lossy().into_owned();
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = taken.local_addr().expect("a bound socket has an address").to_string();
    let start = || quorate(&["server", "--data-dir", &path, "--listen-api", &address]);
    assert!(!start().check(1, &["err:the port is in use"]).stderr.contains("chmod"));
    std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o777))
        .expect("it is ours");
    start().check(
        1,
        &["err:is writable by other users", "err:mode 0777", &format!("err:chmod 700 {path}")],
    );
}

#[test]
fn settings_are_dumped_with_their_origin() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = write(dir.path(), "quorate.toml", "[listen]\napi = \"127.0.0.1:7777\"\n");
    let run = quorate(&["config", "dump", "--config", &file, "--set", "timeouts.shutdown=3s"]);
    run.check(
        0,
        &["out:127.0.0.1:7777", "out:quorate.toml:2", "out:--set timeouts.shutdown", "out:default"],
    );
    let json = quorate(&["config", "dump", "-o", "json", "--log-level", "debug"]);
    let settings = json.check(0, &[]).json();
    let level =
        settings.as_array().and_then(|all| all.iter().find(|one| one["key"] == "log.level"));
    assert_eq!(
        level.map(|one| one["origin"].clone()),
        Some("flag --log-level".into()),
        "{json:#?}"
    );
}

#[test]
fn log_inspect_requires_a_data_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().to_string_lossy().into_owned();
    quorate(&["log", "inspect", &path]).check(1, &["err:is not a node's data directory"]);
    quorate(&["log", "inspect", "/does/not/exist"]).check(1, &["err:/does/not/exist"]);
}

#[cfg(unix)]
#[test]
fn rejected_rows_never_replace_the_imported_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    let import = path("rows.csv");
    std::fs::write(&import, "id,state\na,Init\n").expect("written");
    std::fs::hard_link(&import, path("hard.csv")).expect("linked");
    std::os::unix::fs::symlink(&import, path("soft.csv")).expect("linked");
    for rejected in ["rows.csv", "hard.csv", "soft.csv"] {
        let run = quorate(&["import", &import, "--machine", "m", "--rejected", &path(rejected)]);
        run.check(2, &["err:is the input file"]);
    }
    assert_eq!(std::fs::read_to_string(&import).expect("read"), "id,state\na,Init\n");
}

#[test]
#[ignore = "needs a long run"]
fn a_deletion_with_an_unknown_outcome_names_its_key() {
    let (address, _) = hanging_node();
    for target in ["door", "door/front"] {
        let run = quorate(&["--endpoint", &address, "--timeout", "3s", "delete", target]);
        assert!(run.stderr.contains("retry with --key"), "{run:#?}");
    }
}

#[test]
fn convert_takes_the_version_of_xstate_or_says_that_it_guesses() {
    let dir = tempfile::tempdir().expect("a directory");
    let chart =
        r#"{"initial": "a", "states": {"a": {"after": {"9": "b"}, "on": {"ping": "a"}}, "b": {}}}"#;
    let file = write(dir.path(), "chart.json", chart);
    quorate(&["convert", &file]).check(0, &["err:assumed XState 5", "err:--xstate-version 4"]);
    let named = quorate(&["convert", &file, "--xstate-version", "4"]);
    assert!(!named.check(0, &["out:reenter = true"]).stderr.contains("XState"), "{named:#?}");
}

#[test]
fn a_job_that_is_interrupted_before_its_response_has_an_unknown_outcome() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let endpoint = silent.local_addr().expect("an address").to_string();
    let arguments = ["bulk", "delete", "m", "--all", "--endpoint", &endpoint, "--timeout", "10m"];
    let mut command = binary(&arguments);
    let job = quorate_e2e::process::Daemon::spawn(&mut command).expect("the binary runs");
    let _connection = silent.accept().expect("the command connects");
    assert_eq!(job.stop("INT").expect("it exits").code(), Some(7));
}
