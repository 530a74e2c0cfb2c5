//! `quorate task`, and tasks in the other commands. The workers are real processes.

use std::process::Command;

use quorate_e2e::process::Daemon;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::documentation::shell;
use crate::support::dev::Dev;
use crate::support::run::{Run, write};

const JOB: &str = r#"
format = 1
machine = "job"
version = 1
initial = "Pending"

[context]
text = { type = "string", default = "" }
tenant = { type = "string", default = "acme" }
result = { type = "string", default = "" }

[states]
Pending.invoke = { task = "work", onDone = { target = "Done", assign.result = "event.output.text" } }
Pending.on.hold = "Held"
Held.on.go = "Pending"
Done.type = "final"

[tasks.work]
output.text = { type = "string", default = "none" }
retry = { attempts = 2, delay = "1ms" }
key = "ctx.tenant"
"#;

/// One node with the machine `job`, and the working directory of all commands.
struct Fixture {
    dev: Dev,
    dir: TempDir,
}

impl Fixture {
    fn start() -> Fixture {
        let dir = tempfile::tempdir().expect("a directory");
        let dev = Dev::start(1, &dir.path().join("data"));
        let fixture = Fixture { dev, dir };
        fixture.apply(JOB);
        fixture
    }

    fn apply(&self, definition: &str) {
        self.dev.run(&["apply", &write(self.dir.path(), "job.toml", definition)]).check(0, &[]);
    }

    fn sh(&self, script: &str) -> Run {
        shell(script, self.dir.path(), &self.dev.endpoints)
    }

    fn create(&self, id: &str) {
        self.sh(&format!("quorate create job/{id}")).check(0, &[]);
    }

    fn instance(&self, id: &str) -> Value {
        self.sh(&format!("quorate get job/{id} -o json")).json()
    }

    /// The open task of an instance, or `null`.
    fn task(&self, id: &str) -> Value {
        self.instance(id)["tasks"][0].clone()
    }

    fn task_id(&self, id: &str) -> String {
        self.task(id)["id"].as_str().expect("the instance has a task").to_owned()
    }

    /// Starts a worker that runs a shell script.
    fn worker(&self, flags: &str, script: &str) -> Daemon {
        let mut command = self.dev.command(&["task", "run", "job/work"]);
        command.args(flags.split_whitespace()).args(["--", "sh", "-c", script]);
        command.env("PATH", "/usr/bin:/bin").current_dir(self.dir.path());
        Daemon::spawn(&mut command).expect("the binary runs")
    }

    /// Runs the script for exactly one attempt, and returns the output of the worker.
    fn work(&self, script: &str) -> String {
        let worker = self.worker("--max-tasks 1", script);
        assert_eq!(exit_code(&worker), Some(0));
        worker.output().expect("it can be read")
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.path().join(name)).unwrap_or_default()
    }

    /// Waits until a script has written a line to a file, and returns it.
    fn wait_for_file(&self, name: &str) -> String {
        wait_until(&format!("{name} is written"), || self.read(name).ends_with('\n'));
        self.read(name).trim().to_owned()
    }
}

fn exit_code(worker: &Daemon) -> Option<i32> {
    worker.wait().expect("the worker exits").code()
}

fn wait_until(what: &str, condition: impl FnMut() -> bool) {
    quorate_e2e::wait_until(what, condition).expect("it happens in time");
}

fn wait_until_dead(pid: &str) {
    wait_until("the process is dead", || {
        let ps = Command::new("ps").args(["-o", "stat=", "-p", pid]).output().expect("ps runs");
        // In a container, an orphan may stay a zombie.
        matches!(ps.stdout.trim_ascii().first(), None | Some(b'Z'))
    });
}

#[test]
#[ignore = "needs server processes"]
fn a_program_gets_its_task_and_its_success_is_never_repeated() {
    let job = Fixture::start();
    job.sh(r#"quorate create job/a --context '{"text":"grüß","tenant":"x\u0000y"}'"#).check(0, &[]);
    let id = job.task_id("a");
    job.work(r#"env > env; read -r line && printf %s "$line""#);
    assert_eq!(job.instance("a")["context"]["result"], "grüß");
    let id = format!("ID={id}");
    for variable in [
        &id,
        "NAME=work",
        "MACHINE=job",
        "VERSION=1",
        "INSTANCE=a",
        "KEY=x\u{fffd}y",
        "ATTEMPT=1",
        "MAX_ATTEMPTS=2",
        "LEASE=l-",
    ] {
        assert!(job.read("env").contains(&format!("QUORATE_TASK_{variable}")), "{variable}");
    }

    job.create("silent");
    job.work("echo");
    assert_eq!(job.instance("silent")["context"]["result"], "none");

    let too_large = r#"printf '{"text":"'; head -c 1100000 /dev/zero | tr '\0' x; echo '"}'"#;
    for (id, script) in [
        ("large", too_large),
        ("logged", r#"echo sent; echo '{"text":"a"}'"#),
        ("binary", r"printf '\377{'"),
        ("wrong", r#"echo '{"text":5}'"#),
    ] {
        job.create(id);
        let log = job.work(script);
        assert!(log.contains("output_invalid"), "{log}");
        assert_eq!(job.task(id)["status"], "failed");
        assert_eq!(job.task(id)["error"]["code"], "output_invalid");
    }

    // A process in the background keeps the pipes open, but does not block the task.
    job.create("daemon");
    job.work(r#"sleep 600 & echo $! > pid; echo '{"text":"ok"}'"#);
    assert_eq!(job.instance("daemon")["context"]["result"], "ok");
    wait_until_dead(&job.wait_for_file("pid"));
}

#[test]
#[ignore = "needs server processes"]
fn a_worker_serves_several_machines_and_waits_for_a_new_one() {
    let job = Fixture::start();
    let worker =
        job.worker("mail/send --max-tasks 2", "[ $QUORATE_TASK_MACHINE = job ] || echo sent");
    worker.wait_for_line("does not exist; waiting").unwrap();
    job.create("a");
    job.apply(
        r#"
        format = 1
        machine = "mail"
        version = 1
        initial = "Sending"
        states.Sending.invoke = { task = "send", onDone = "Sent" }
        states.Sent.type = "final"
        "#,
    );
    job.sh("quorate create mail/b").check(0, &[]);
    assert_eq!(exit_code(&worker), Some(0));
    assert_eq!(job.instance("a")["state"], "Done");
    // This task declares no output, so its program may print anything.
    assert_eq!(job.sh("quorate get mail/b -o json").json()["state"], "Sent");
    let log = worker.output().unwrap();
    assert!(log.contains("sent\nmail/b: attempt 1 succeeded") && !log.contains("invalid"), "{log}");
}

#[test]
#[ignore = "needs server processes"]
fn the_exit_code_chooses_between_a_retry_a_permanent_error_and_a_release() {
    let job = Fixture::start();
    job.create("a");
    let log = job.work("seq 30000 >&2; echo 'disk full' >&2; exit 3");
    let error = &job.task("a")["error"];
    assert_eq!(error["code"], "exit_3");
    assert_eq!(error["message"], "disk full");
    let stack = error["stack"].as_str().expect("the end of stderr");
    assert!(stack.ends_with("30000\ndisk full") && stack.len() <= 4096, "{stack}");
    assert!(log.contains("1\n2\n3\n"), "the worker's log has all of stderr");

    job.work(r#"echo '{"delay_ms":0}'; exit 75"#);
    job.work(r"printf 'at \033[2Jmain\nabort\n' >&2; kill -9 $$");
    job.sh("quorate get job/a").check(
        0,
        &[
            "out:2 of 2",
            "out:signal_9: abort",
            "out:released after",
            "out:(exit_3: disk full)",
            "out:\n  at \\u{1b}[2Jmain\n",
        ],
    );
    assert_eq!(job.task("a")["status"], "failed");

    job.create("permanent");
    job.work(r#"echo '{"code":"declined","message":"no funds"}'; exit 65"#);
    assert_eq!(job.task("permanent")["status"], "failed");
    let shown = job.sh("quorate get job/permanent");
    assert!(!shown.check(0, &["out:declined: no funds"]).stdout.contains("stack trace"));

    job.create("later");
    job.work(r#"echo '{"delay_ms":3600000}'; exit 1"#);
    let task = job.task("later");
    let ended_ms = task["attempts"][0]["ended_ms"].as_u64().expect("a time");
    assert_eq!(task["ready_ms"], ended_ms + 3_600_000);
}

#[test]
#[ignore = "needs server processes"]
fn a_worker_that_cannot_work_exits_and_uses_no_attempts() {
    let job = Fixture::start();
    job.sh("quorate task run job/work -- missing").check(1, &["err:cannot start `missing`"]);
    job.sh("quorate task run job -- true").check(2, &["err:MACHINE/TASK"]);
    for id in ["a", "b", "c"] {
        job.create(id);
    }
    write(job.dir.path(), "script", "#!/no/such/interpreter\n");
    job.sh("chmod +x script; quorate task run job/work --concurrency 2 -- ./script")
        .check(1, &["err:cannot start `./script`"]);
    for id in ["a", "b", "c"] {
        assert_eq!(job.task(id)["status"], "ready");
        assert_eq!(job.task(id)["attempt"], 0);
    }
}

#[test]
#[ignore = "needs server processes"]
fn a_cancellation_and_a_timeout_end_the_whole_process_group() {
    let job = Fixture::start();
    // The outer shell dies of SIGTERM immediately; its child still gets the time to clean up.
    job.create("polite");
    let script = r#"sh -c 'trap "sleep 0.2; echo > cleaned; exit" TERM; echo > started; while :; do sleep 0.1; done'; true"#;
    let worker = job.worker("--max-tasks 1 --kill-after 10m", script);
    job.wait_for_file("started");
    job.sh("quorate propose job/polite hold").check(0, &[]);
    assert_eq!(exit_code(&worker), Some(0));
    assert_eq!(job.read("cleaned"), "\n");
    assert_eq!(job.task("polite"), Value::Null, "the worker has confirmed the cancellation");

    job.create("deaf");
    let worker = job
        .worker("--max-tasks 1 --kill-after 50ms", "trap '' TERM; sleep 600 & echo $! > pid; wait");
    let pid = job.wait_for_file("pid");
    job.sh("quorate propose job/deaf hold").check(0, &[]);
    assert_eq!(exit_code(&worker), Some(0));
    wait_until_dead(&pid);

    let impatient =
        JOB.replace("version = 1", "version = 2").replace("attempts = 2", "attempts = 99");
    job.apply(&format!("{impatient}timeout = \"1s\""));
    job.create("slow");
    let log = job.work("sleep 600");
    assert!(log.contains("was stopped (signal: 15"), "{log}");
    wait_until("the attempt has failed", || !job.task("slow")["error"].is_null());
    assert_eq!(job.task("slow")["error"]["code"], "timeout");
}

#[test]
#[ignore = "needs server processes"]
fn a_stopping_worker_finishes_its_tasks_until_its_timeout_or_a_second_signal() {
    let job = Fixture::start();
    let stop = |worker: &Daemon| {
        worker.signal("TERM").unwrap();
        worker.wait_for_line("stopping").unwrap();
    };
    for id in ["a", "b", "c"] {
        job.create(id);
    }
    let script =
        "echo > $QUORATE_TASK_INSTANCE; while [ -e job.toml ] && [ ! -e go ]; do sleep 0.05; done";
    let worker = job.worker("--concurrency 2 --name mailer --stop-timeout 10m", script);
    job.wait_for_file("a");
    job.wait_for_file("b");
    job.sh("quorate task workers").check(0, &["out:mailer:"]);
    job.sh("quorate get job/a").check(0, &["out:running", "out:mailer:", "out:lease ends"]);
    stop(&worker);
    write(job.dir.path(), "go", "");
    assert_eq!(exit_code(&worker), Some(0));
    assert_eq!(
        ["a", "b", "c"].map(|id| job.instance(id)["state"].clone()),
        ["Done", "Done", "Pending"]
    );

    let worker = job.worker("--stop-timeout 50ms", "sleep 600 & echo $! > first; wait");
    let pid = job.wait_for_file("first");
    stop(&worker);
    assert_eq!(exit_code(&worker), Some(0));
    wait_until_dead(&pid);
    assert_eq!(job.task("c")["attempts"][0]["error"]["code"], "outcome_unknown");

    let worker = job.worker("--stop-timeout 10m", "sleep 600 & echo $! > second; wait");
    let pid = job.wait_for_file("second");
    stop(&worker);
    worker.signal("TERM").unwrap();
    assert_eq!(exit_code(&worker), Some(1));
    wait_until_dead(&pid);
}

#[test]
#[ignore = "needs server processes"]
fn an_operator_retries_and_resolves_failed_tasks_and_learns_what_is_left() {
    let job = Fixture::start();
    for id in ["a", "b", "c", "d"] {
        job.create(id);
        job.work(&format!(r#"echo '{{"code":"bad_{id}"}}'; exit 65"#));
    }
    let a = job.task_id("a");
    let [first, second] = ["a", "b"].map(|id| job.instance(id)["incidents"][0]["id"].clone());
    job.sh("quorate doctor").check(1, &["out:quorate incident"]);
    job.sh("quorate task list job/work --status failed --limit 2")
        .check(0, &["out:bad_b", "err:more tasks"]);
    job.sh(&format!("quorate task get job {a}")).check(0, &[r#"out:"tenant":"acme""#, "out:bad_a"]);
    for arguments in ["job", "job 7 --all", "job 7 --code bad_a", &format!("job {a}")] {
        job.sh(&format!("quorate incident retry {arguments}")).check(2, &[]);
    }
    job.sh(&format!("quorate incident retry job/a {second}")).check(5, &["err:has no incident"]);
    for (selection, count) in [("job --all", 4), (&format!("job/a {first}"), 1)] {
        let preview = job.sh(&format!("quorate incident retry {selection} --dry-run -o json"));
        assert_eq!(preview.check(0, &["err:dry run"]).json()["changed"], count);
    }

    job.sh("quorate incident retry job --code bad_a").check(0, &[]);
    let partly = job.sh(&format!("quorate incident retry job {first} {second} -o json"));
    let errors = [&format!("err:{first}: "), "err:1 incident could not be retried"];
    assert_eq!(partly.check(4, &errors).json()["changed"], 1);
    assert_eq!(job.sh("quorate task list job --status ready -o jsonl").stdout.lines().count(), 2);

    job.sh(r#"quorate incident resolve job --all --data '{"text":1}'"#)
        .check(4, &["err:output_invalid", "err:2 incidents could not be resolved"]);
    job.sh(r#"quorate incident resolve job --all --data '{"text":"by hand"}' --actor ann"#)
        .check(0, &[]);
    assert_eq!(job.instance("d")["context"]["result"], "by hand");

    job.work("true");
    job.sh(&format!("quorate task get job {a}")).check(5, &[]);
    job.sh("quorate history job/a").check(
        0,
        &[&format!("out:revision 2: task work {a} completed"), "out:attempt 1 completed after"],
    );
    job.sh("quorate export job --history").check(0, &["out:(done work)", "out:bad_c", "out:,ann,"]);
    job.sh("quorate statistics job | tr -s ' '")
        .check(0, &["out:WAIT MEDIAN", "out:\nwork 5 3 4 "]);
    let watch = Daemon::spawn(&mut job.dev.command(&["watch", "job/c", "--from", "oldest"]));
    watch.unwrap().wait_for_line("(bad_c: ").unwrap();
}

#[test]
#[ignore = "needs server processes"]
fn queues_can_be_limited_and_no_command_starts_tasks_by_surprise() {
    let job = Fixture::start();
    let queue = || job.sh("quorate task queues job -o jsonl").json();
    job.sh("quorate task limit job/work --concurrency 4 --concurrency-per-key 3 --rate 2 --rate-per-key 1 --per 1m")
        .check(0, &["out:4 concurrent, 3 concurrent for each key, 2 per 1m, 1 per 1m for each key (overridden)"]);
    for flags in ["", "--per 1m", "--rate 0", "--reset --rate 1"] {
        job.sh(&format!("quorate task limit job/work {flags}")).check(2, &[]);
    }
    job.sh("quorate task limit job/work --reset").check(0, &[]);
    assert_eq!(queue()["limits"], json!({}));
    job.sh("quorate task pause lifecycle").check(0, &["err:has no tasks"]);
    for command in ["pause job/wrok", "pause jbo", "queues jbo", "list job/wrok"] {
        job.sh(&format!("quorate task {command}")).check(5, &[]);
    }

    write(job.dir.path(), "old.csv", "id,state\na,Pending\nb,Held\nc,Held\n");
    job.sh("quorate import old.csv --machine job --dry-run").check(0, &[]);
    job.sh("quorate import old.csv --machine job").check(2, &["err:(work)", "err:--tasks pause"]);
    job.sh("quorate get job/a").check(5, &[]);
    job.sh("quorate import old.csv --machine job --tasks pause").check(0, &["err:paused job/work"]);
    assert_eq!(queue()["paused"], true);
    job.sh("quorate task resume job").check(0, &["out:active"]);
    write(job.dir.path(), "new.csv", "id,state,tenant\nd,Pending,zeta\n");
    job.sh("quorate import new.csv --machine job --tasks start").check(0, &[]);
    assert_eq!(exit_code(&job.worker("--max-tasks 1 --key zeta", "true")), Some(0));
    assert_eq!(job.instance("d")["state"], "Done");

    job.sh("quorate propose job/b --to Pending --force --reason test")
        .check(0, &["err:started the task work"]);
    job.sh("quorate bulk propose job --state Held --to Pending --force --reason test --dry-run")
        .check(0, &["err:starts the task work"]);
}

#[test]
#[ignore = "needs server processes"]
fn a_waiting_retry_runs_now_and_a_failed_task_is_left_to_its_incident() {
    let fixture = Fixture::start();
    fixture.apply(&JOB.replace("version = 1", "version = 2").replace("1ms", "1h"));
    fixture.create("a");
    let retry = format!("quorate task retry job/work {}", fixture.task_id("a"));
    let fail = "quorate task run job/work --max-tasks 1 -- false";
    fixture.sh(fail);
    fixture.sh(&retry).check(0, &["out:1 task is ready"]);
    fixture.sh(fail);
    fixture.sh(&retry).check(3, &["err:quorate incident retry job"]);
    fixture.sh("quorate task retry job --all").check(0, &["err:quorate incident retry job"]);
    fixture.sh("quorate task retry job/wrok --all").check(5, &["err:did you mean"]);
}
