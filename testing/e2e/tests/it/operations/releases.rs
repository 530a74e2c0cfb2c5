//! What a release has stored opens in this build, gives the same answers, and finishes its work.
//!
//! `testing/e2e/data/releases` has a directory for each release, which never changes afterwards. Its
//! `start.sh` has left work open in a cluster of that release, and `files.tar.gz` has the result:
//!
//! ```text
//! killed/n1..n3    the data directories after `kill -9` under load; the work is only in the log
//! stopped/n1..n3   the same after a restart and a graceful stop; the work is in the store
//! file.backup      a backup file of that state
//! continuous/      a continuous backup, whose base is older than the work
//! scripts/         the working directory of the scripts, with the leases and the credentials
//! answers.json     the output of `read.sh`
//! acknowledged     the ids of the instances that the load has created
//! ```

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_e2e::{Cluster, ClusterOptions, data, process_host, quorate, wait_until};
use quorate_machine::{Limits, MAX_FEATURE_LEVEL, Registry};
use quorate_replica::state_machine::OnDisk;
use quorate_store::LsmStore;
use serde_json::Value;

const RELEASES: [&str; 1] = ["0.2.0"];

/// The ends of the paths in an answer that tell when or where it was given. Leases start again after
/// an election, and a cluster counts only the workers that it has heard from recently.
const CHANGING: [&str; 6] = [
    "/position",
    "/cursor",
    "/lease_expires_ms",
    "/workers",
    "statistics trip/time_ms",
    "task queues/time_ms",
];

/// The files of one release, in a temporary directory. The certificates are always new, because
/// recorded ones would expire.
struct Corpus {
    source: PathBuf,
    dir: tempfile::TempDir,
}

fn stdout(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn json_values(text: &str) -> Vec<Value> {
    serde_json::Deserializer::from_str(text).into_iter().map(Result::unwrap).collect()
}

/// Describes each value of `old` that `new` lacks or has changed. A newer release may add fields.
pub(super) fn differences(new: &Value, old: &Value, path: &str) -> Vec<String> {
    match (new, old) {
        _ if new == old || CHANGING.iter().any(|end| path.ends_with(end)) => Vec::new(),
        (Value::Object(_), Value::Object(old)) => old
            .iter()
            .flat_map(|(name, old)| differences(&new[name], old, &format!("{path}/{name}")))
            .collect(),
        (Value::Array(new), Value::Array(old)) if new.len() == old.len() => (0..old.len())
            .flat_map(|index| differences(&new[index], &old[index], &format!("{path}/{index}")))
            .collect(),
        _ => vec![format!("{path}: {new}, not {old}")],
    }
}

/// Recounts the counters and indexes in the store of a stopped node.
fn audit(data_dir: &Path) {
    let mut registry = Registry::with_store(LsmStore::new(1 << 20), 1 << 20, Limits::default());
    registry.open(&data_dir.join("state")).unwrap();
    assert!(registry.has_machine("order"), "the store is empty");
    assert_eq!(registry.audit(), Vec::<String>::new());
}

impl Corpus {
    fn empty(release: &str) -> Corpus {
        let source = data("releases").join(release);
        let corpus = Corpus { source, dir: tempfile::tempdir().unwrap() };
        stdout(&mut corpus.cli("cert init"));
        stdout(&mut corpus.cli("cert client dev"));
        for id in 1..=3 {
            stdout(&mut corpus.cli(&format!("cert node {id}={}", process_host())));
        }
        corpus
    }

    fn unpack(release: &str) -> Corpus {
        let corpus = Corpus::empty(release);
        stdout(corpus.command("tar").arg("-xzf").arg(corpus.source.join("files.tar.gz")));
        corpus
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(program.as_ref());
        command.current_dir(&self.dir).env("QUORATE_CERTS", self.path("certs/client-dev"));
        command
    }

    /// A command of the CLI whose arguments have no spaces.
    fn cli(&self, arguments: &str) -> Command {
        let mut command = self.command(quorate().unwrap());
        command.args(arguments.split(' ')).env("QUORATE_TIMEOUT", "1m");
        command
    }

    fn call(&self, cluster: &Cluster, arguments: &str) -> String {
        stdout(self.cli(arguments).args(["--output=json", "--endpoint", cluster.api(0)]))
    }

    fn script(&self, cluster: &Cluster, node: usize, name: &str) -> String {
        let mut bash = self.command("bash");
        bash.arg(self.source.join(name)).current_dir(self.path("scripts"));
        bash.env("QUORATE", quorate().unwrap());
        stdout(bash.env("QUORATE_ENDPOINTS", format!("https://{}", cluster.api(node))))
    }

    /// Describes `size` nodes on the directories `n1` and so on below `parent`.
    fn options(&self, parent: &str, size: usize, env: &[(&str, &str)]) -> ClusterOptions {
        let data_dir = |node| (node, self.path(&format!("{parent}/n{}", node + 1)));
        ClusterOptions {
            size,
            data_dirs: (0..size).map(data_dir).collect(),
            certs: Some(self.path("certs")),
            env: env.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect(),
            ..ClusterOptions::default()
        }
    }

    fn start(&self, parent: &str, size: usize, env: &[(&str, &str)]) -> Cluster {
        Cluster::start_with(self.options(parent, size, env)).unwrap()
    }

    /// Starts only the first `running` of three nodes, and waits until they log `reason`.
    fn start_waiting(&self, parent: &str, running: usize, reason: &str) -> Cluster {
        let mut cluster = Cluster::prepare(self.options(parent, 3, &[])).unwrap();
        (0..running).for_each(|node| cluster.start_node(node).unwrap());
        (0..running).for_each(|node| cluster.wait_log(node, reason).unwrap());
        cluster
    }

    /// Runs `cluster upgrade` with the certificate of a node, because roles are not known yet.
    fn allow(&self, cluster: &Cluster, flags: &str) -> Output {
        let mut command =
            self.cli(&format!("cluster upgrade {flags} --endpoint {}", cluster.api(0)));
        command.env("QUORATE_CERTS", self.path("certs/node-1")).output().unwrap()
    }

    fn checksums(&self, parent: &str) -> BTreeSet<String> {
        let find = [parent, "-type", "f", "-exec", "cksum", "{}", "+"];
        stdout(self.command("find").args(find)).lines().map(str::to_owned).collect()
    }

    fn restore(&self, backup: &str) -> Cluster {
        stdout(&mut self.cli(&format!("backup restore {backup} --data-dir restored/n1")));
        // A restore creates a new cluster, with a token of its own.
        let setting = quorate_e2e::recovered_token(&self.path("restored/n1")).unwrap();
        let token = setting.strip_prefix("cluster.token=").unwrap();
        self.start("restored", 1, &[("QUORATE_CLUSTER__TOKEN", token)])
    }

    fn assert_answers(&self, cluster: &Cluster, node: usize) {
        let recorded = json_values(&fs::read_to_string(self.path("answers.json")).unwrap());
        let answers = json_values(&self.script(cluster, node, "read.sh"));
        let (mut read, mut found) = ("", Vec::new());
        for (new, old) in answers.iter().zip(&recorded) {
            read = old.as_str().unwrap_or(read);
            found.extend(differences(new, old, read));
        }
        assert!(found.is_empty(), "{found:#?}");
        assert_eq!(answers.len(), recorded.len());
    }

    /// Each write of the load has created an instance and started it.
    fn assert_acknowledged_writes(&self, cluster: &Cluster) {
        let page: Value = self.call(cluster, "list lifecycle --limit 1000").parse().unwrap();
        let rows = page["instances"].as_array().unwrap();
        assert!(rows.iter().all(|it| it["revision"] == 2), "{page}");
        let ids: BTreeSet<_> = rows.iter().filter_map(|it| it["id"].as_str()).collect();
        for id in fs::read_to_string(self.path("acknowledged")).unwrap().lines() {
            assert!(ids.contains(id), "lifecycle/{id} is lost");
        }
    }

    fn assert_continues(&self, mut cluster: Cluster) {
        self.assert_answers(&cluster, cluster.size() - 1);
        self.assert_acknowledged_writes(&cluster);
        self.call(&cluster, "cluster resume");
        self.script(&cluster, 0, "finish.sh");
        // This compares the states of all nodes.
        self.call(&cluster, "storage verify");
        cluster.stop(0).unwrap();
        audit(&cluster.data_dir(0));
    }

    /// Kills all nodes while several callers write, and returns the ids that were acknowledged.
    fn kill_under_load(&self, cluster: &mut Cluster) -> String {
        let (endpoint, count) = (cluster.api(0).to_owned(), AtomicUsize::new(0));
        let write = |id: &String| {
            let mut command = self.cli(&format!("propose lifecycle/{id} start --create"));
            let output = command.args(["--timeout=3s", "--endpoint", &endpoint]).output();
            count.fetch_add(1, Ordering::Relaxed);
            output.unwrap().status.success()
        };
        std::thread::scope(|scope| {
            let callers = ["a", "b", "c", "d"].map(|caller| {
                let ids = (1..).map(move |number| format!("{caller}{number}"));
                scope.spawn(move || ids.take_while(write).map(|id| id + "\n").collect::<String>())
            });
            wait_until("the load has run", || count.load(Ordering::Relaxed) >= 200).unwrap();
            (0..cluster.size()).for_each(|node| cluster.kill(node).unwrap());
            callers.map(|caller| caller.join().unwrap()).concat()
        })
    }

    fn record(&self) {
        let target = self.source.join("files.tar.gz");
        assert!(!target.exists(), "the files of a release never change");
        let version = stdout(&mut self.cli("--version"));
        assert!(version.split_whitespace().any(|it| self.source.ends_with(it)), "{version}");

        fs::create_dir(self.path("scripts")).unwrap();
        let archive = self.path("continuous").display().to_string();
        let env = [("QUORATE_BACKUP__URL", archive.as_str())];
        let mut cluster = self.start("stopped", 3, &env);
        self.script(&cluster, 0, "start.sh");
        fs::write(self.path("answers.json"), self.script(&cluster, 0, "read.sh")).unwrap();
        fs::write(self.path("acknowledged"), self.kill_under_load(&mut cluster)).unwrap();
        stdout(self.command("cp").args(["-R", "stopped", "killed"]));

        let mut cluster = self.start("stopped", 3, &env);
        self.call(&cluster, "backup create --file file.backup");
        let page: Value = self.call(&cluster, "cluster status").parse().unwrap();
        let last = &page["members"][0]["applied"];
        wait_until("the continuous backup is complete", || {
            let restored = tempfile::tempdir().unwrap();
            let mut restore =
                self.cli(&format!("backup restore continuous --to {last} --data-dir"));
            restore.arg(restored.path()).output().unwrap().status.success()
        })
        .unwrap();
        (0..cluster.size()).for_each(|node| cluster.stop(node).unwrap());

        let directories = ["killed", "stopped", "continuous", "scripts"];
        let files = ["file.backup", "answers.json", "acknowledged"];
        stdout(self.command("tar").arg("-czf").arg(target).args(directories).args(files));
    }
}

/// With `E2E_RECORD_RELEASE=VERSION`, this first records the binary under test as that release.
#[test]
fn each_release_has_its_files() {
    if let Ok(release) = std::env::var("E2E_RECORD_RELEASE") {
        Corpus::empty(&release).record();
    }
    let found = fs::read_dir(data("releases")).unwrap().map(|entry| entry.unwrap().path());
    let found: BTreeSet<_> = found.filter(|it| it.join("files.tar.gz").exists()).collect();
    assert_eq!(found, RELEASES.map(|it| data("releases").join(it)).into());
}

#[test]
fn a_stopped_cluster_continues_and_takes_a_new_base() {
    for corpus in RELEASES.map(Corpus::unpack) {
        audit(&corpus.path("stopped/n1"));
        let archive = corpus.path("continuous").display().to_string();
        let cluster = corpus.start("stopped", 3, &[("QUORATE_BACKUP__URL", &archive)]);
        wait_until("the newest base has this level", || {
            let output = corpus.cli("backup verify continuous --output=json").output().unwrap();
            let summary: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            summary["newest_base"]["feature_level"] == MAX_FEATURE_LEVEL
        })
        .unwrap();
        corpus.assert_continues(cluster);
    }
}

#[test]
fn a_killed_cluster_changes_nothing_until_an_operator_accepts_the_replay() {
    for corpus in RELEASES.map(Corpus::unpack) {
        let before = corpus.checksums("killed");
        let mut cluster = corpus.start_waiting("killed", 3, "no checkpoint covers the entries");
        let doctor = corpus.cli("doctor --endpoint").arg(cluster.api(1)).output().unwrap();
        assert!(String::from_utf8_lossy(&doctor.stdout).contains("--replay"), "{doctor:?}");
        assert_eq!(corpus.allow(&cluster, "--without 3").status.code(), Some(3));
        cluster.stop(2).unwrap();
        assert_eq!(corpus.checksums("killed"), before);

        cluster.start_node(2).unwrap();
        wait_until("it has begun", || corpus.allow(&cluster, "--replay").status.success()).unwrap();
        corpus.assert_continues(cluster);
    }
}

#[test]
fn a_node_that_has_missed_the_upgrade_follows_later() {
    for corpus in RELEASES.map(Corpus::unpack) {
        let mut cluster = corpus.start_waiting("stopped", 2, "no answer from node 3");
        assert!(corpus.allow(&cluster, "--without 3").status.success());
        corpus.call(&cluster, "cluster resume");
        cluster.start_node(2).unwrap();
        corpus.assert_continues(cluster);
    }
}

#[test]
fn a_backup_file_is_restored() {
    for corpus in RELEASES.map(Corpus::unpack) {
        corpus.assert_continues(corpus.restore("file.backup"));
    }
}

#[test]
fn a_continuous_backup_is_restored() {
    for corpus in RELEASES.map(Corpus::unpack) {
        corpus.assert_continues(corpus.restore("continuous"));
    }
}
