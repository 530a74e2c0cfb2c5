//! Continuous backups, and restores to a point in time.

mod interop;

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use quorate_e2e::fault::disk::TestDisk;
use quorate_e2e::{Cluster, ClusterOptions, Server};
use serde_json::Value;

use super::support::{
    create_documents, create_large_document, define_documents, files_below, now_ms, offline, run,
    send, status, text, wait_for_backup, wait_for_doctor, wait_until,
};

const SETTINGS: &str = r#"
[backup]
interval = "200ms"
[limits]
memory = "3MiB"
max_command_bytes = "64KiB"
segment_bytes = "256KiB"
min_snapshot_log_bytes = "128KiB"
"#;

fn options(size: usize, url: &str, more: &[(&str, &str)]) -> ClusterOptions {
    let env = [("QUORATE_BACKUP__URL", url)].into_iter().chain(more.iter().copied());
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    ClusterOptions { size, settings: SETTINGS, env, ..ClusterOptions::default() }
}

fn rfc3339(time_ms: u64) -> String {
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(time_ms);
    humantime::format_rfc3339_millis(time).to_string()
}

fn list(env: &[(String, String)], url: &str) -> Value {
    serde_json::from_slice(&offline(env, &["-o", "json", "backup", "list", url]).stdout)
        .unwrap_or_default()
}

/// Waits for at least `count` complete bases. A new backup begins with two.
fn wait_for_bases(archive: &Path, count: u64) {
    let url = archive.to_str().unwrap();
    wait_until("the bases are uploaded", || list(&[], url)["bases"].as_u64() >= Some(count));
}

/// Checks that a restore fails with this reason, and leaves nothing behind.
fn assert_refused(url: &str, args: &[&str], reason: &str) {
    let into = tempfile::tempdir().unwrap();
    let restore = ["backup", "restore", url, "--data-dir", into.path().to_str().unwrap()];
    let output = offline(&[], &[&restore, args].concat());
    assert!(!output.status.success() && text(&output).contains(reason), "{}", text(&output));
    assert_eq!(files_below(into.path()), [] as [&Path; 0]);
}

#[test]
fn a_damaged_archive_is_salvaged_as_far_as_it_reaches() {
    let own = tempfile::tempdir().unwrap();
    let other = tempfile::tempdir().unwrap();
    for archive in [&own, &other] {
        let cluster =
            Cluster::start_with(options(1, archive.path().to_str().unwrap(), &[])).unwrap();
        // An initial base that came late would have a second file with the documents. No restore of
        // the newest state needs that one, so damage to it would go unnoticed below.
        wait_for_bases(archive.path(), 2);
        define_documents(cluster.api(0));
        create_documents(cluster.api(0), 0..5);
        // This brings a base that has files, and then some segments after it.
        run(&cluster.endpoints(), &["storage", "compact"]);
        wait_for_bases(archive.path(), 3);
        for id in 5..8 {
            create_documents(cluster.api(0), id..id + 1);
            wait_for_backup(&cluster);
        }
    }
    let url = own.path().to_str().unwrap();
    let range = &list(&[], url)["ranges"][0];
    let after_the_end = rfc3339(range["last_ms"].as_u64().unwrap() + 1);
    assert_refused(url, &["--to", &after_the_end], "cannot restore");
    assert_refused(url, &["--to", "2001-01-01T00:00:00Z"], "cannot restore");
    assert_refused(url, &["--to", "100000"], "cannot restore index 100000");

    let sorted = |directory: &Path| {
        let mut files = files_below(directory);
        files.sort();
        files
    };
    let segments = sorted(&own.path().join("log"));
    let [.., middle, last] = &segments[..] else { panic!("{segments:?}") };
    let base = sorted(&own.path().join("base")).pop().unwrap();
    let file = super::support::files_with(&own.path().join("files"), &super::support::body_of(0))
        .pop()
        .unwrap();
    let assert_reported = |reason: &str| {
        let verified = offline(&[], &["backup", "verify", url]);
        assert!(
            !verified.status.success() && text(&verified).contains(reason),
            "{}",
            text(&verified)
        );
    };
    let head = own.path().join("head");
    for path in [middle, last, &file, &head, &base] {
        let name = path.strip_prefix(own.path()).unwrap().to_str().unwrap();
        let original = fs::read(path).unwrap();
        let mut flipped = original.clone();
        flipped[original.len() / 2] ^= 1;
        fs::write(path, flipped).unwrap();
        assert_reported(&format!("{name} does not match its checksum"));
        if let Some(numbers) = name.strip_prefix("log/") {
            let before = numbers.split('-').next().unwrap().trim_start_matches('0');
            assert_refused(url, &[], &format!("--to {before}"));
            fs::remove_file(path).unwrap();
            assert_reported("is missing");
            assert_reported(&format!("pass --to {before}"));
            assert_refused(url, &[], &format!("--to {before}"));
            run(
                &Server::restore(&[], url, &["--to", before]).unwrap().api,
                &["get", "doc/document-4"],
            );
        } else {
            assert_reported("a restore needs no --to");
            run(&Server::restore(&[], url, &[]).unwrap().api, &["get", "doc/document-7"]);
        }
        fs::write(path, original).unwrap();
    }
    let original = fs::read(&head).unwrap();
    fs::copy(other.path().join("head"), &head).unwrap();
    assert_reported("belongs to the cluster");
    fs::write(&head, &original).unwrap();

    // A restored cluster that still has the old setting leaves the archive alone.
    let before = sorted(own.path());
    let restored =
        Server::restore(&[("QUORATE_BACKUP__URL".into(), url.into())], url, &[]).unwrap();
    run(&restored.api, &["get", "doc/document-7"]);
    wait_until("it refuses", || restored.daemon.output().unwrap().contains("its own backup.url"));
    assert_eq!((sorted(own.path()), fs::read(&head).unwrap()), (before, original));
}

#[test]
fn a_vanished_archive_is_reported_until_an_operator_starts_anew() {
    let share = tempfile::tempdir().unwrap();
    let location = share.path().join("orders");
    let url = location.to_str().unwrap();
    let mut cluster = Cluster::start_with(options(1, url, &[])).unwrap();
    define_documents(cluster.api(0));
    wait_for_backup(&cluster);
    cluster.stop(0).unwrap();
    fs::remove_dir_all(&location).unwrap();
    cluster.start_node(0).unwrap();
    wait_for_doctor(&cluster, "quorate backup init");
    assert_eq!(cluster.metric(0, "quorate_backup_failing").unwrap(), 1);
    assert!(!location.exists());

    create_documents(cluster.api(0), 0..1);
    let mistyped = format!("{url}s");
    let refused = cluster.cli(&["backup", "init", &mistyped]).unwrap();
    assert!(text(&refused).contains("its backup.url is") && !Path::new(&mistyped).exists());
    run(&cluster.endpoints(), &["backup", "init", url]);
    wait_for_backup(&cluster);
    wait_for_doctor(&cluster, "checksums were verified");
    run(&Server::restore(&[], url, &[]).unwrap().api, &["get", "doc/document-0"]);
}

#[test]
fn bases_share_their_files_and_expire() {
    let archive = tempfile::tempdir().unwrap();
    let url = archive.path().to_str().unwrap();
    let more = [("QUORATE_BACKUP__BASE_INTERVAL", "500ms"), ("QUORATE_BACKUP__RETENTION", "5s")];
    let mut cluster = Cluster::start_with(options(1, url, &more)).unwrap();
    define_documents(cluster.api(0));
    create_documents(cluster.api(0), 0..100);
    run(&cluster.endpoints(), &["storage", "compact"]);
    let index = cluster.metric(0, "quorate_last_index").unwrap();
    let bytes = |path: &Path| -> u64 {
        files_below(path).iter().filter_map(|it| it.metadata().ok()).map(|it| it.len()).sum()
    };
    wait_until("only two copies of the same files are left", || {
        let listed = list(&[], url);
        listed["ranges"][0]["first_index"].as_u64() >= Some(index)
            && listed["bases"].as_u64() > Some(2)
            && files_below(&archive.path().join("log")).is_empty()
            && bytes(archive.path()) < bytes(&cluster.data_dir(0).join("state/tables")) * 22 / 10
    });
    cluster.stop(0).unwrap();
    let restored = Server::restore(&[], url, &[]).unwrap();
    run(&restored.api, &["get", "doc/document-99"]);
}

#[test]
#[ignore = "needs root to mount a tmpfs"]
fn a_long_outage_fills_no_disk_and_a_new_base_heals_the_gap() {
    let disk = TestDisk::in_memory(16 << 20).unwrap();
    let bucket = TestDisk::in_memory(64 << 20).unwrap();
    let url = bucket.path().to_str().unwrap();
    let mut options = options(1, url, &[]);
    options.data_dirs.insert(0, disk.path().to_owned());
    let cluster = Cluster::start_with(options).unwrap();
    define_documents(cluster.api(0));
    create_documents(cluster.api(0), 0..1);
    wait_for_backup(&cluster);
    let before_ms = now_ms();
    create_documents(cluster.api(0), 2..3);
    wait_for_backup(&cluster);

    wait_until("the archive is full", || {
        bucket.fill().unwrap();
        create_large_document(cluster.api(0), 0);
        status(&cluster).and_then(|it| it.backup?.error).is_some()
    });
    // These rejected creations make twice as much log as the disk holds, and no state.
    for _ in 0..700 {
        let (status, response) = create_large_document(cluster.api(0), 0);
        assert_eq!(status, 409, "{response}");
    }
    let during_ms = now_ms() - 1;
    create_documents(cluster.api(0), 1..2);
    bucket.free().unwrap();
    wait_for_backup(&cluster);
    cluster.wait_log(0, "the backup has a gap").unwrap();
    drop(cluster);

    assert_eq!(list(&[], url)["ranges"].as_array().unwrap().len(), 2);
    assert!(offline(&[], &["backup", "verify", url]).status.success());
    assert_refused(url, &["--to", &rfc3339((before_ms + during_ms) / 2)], "cannot restore");
    run(
        &Server::restore(&[], url, &["--to", &rfc3339(before_ms)]).unwrap().api,
        &["get", "doc/document-0"],
    );
    run(&Server::restore(&[], url, &[]).unwrap().api, &["get", "doc/document-1"]);
}

/// Regression test: a restarted node finished its compaction, and removed the log, before the upload
/// had claimed it.
#[test]
fn a_restart_during_a_compaction_leaves_no_gap() {
    let archive = tempfile::tempdir().unwrap();
    let url = archive.path().to_str().unwrap();
    let mut cluster =
        Cluster::start_with(options(1, url, &[("QUORATE_BACKUP__INTERVAL", "1h")])).unwrap();
    wait_for_bases(archive.path(), 2);
    define_documents(cluster.api(0));
    assert_eq!(send(cluster.api(0), "POST", "/v1/storage/compact", "").0, 200);
    wait_until("only the log is left", || {
        status(&cluster).and_then(|it| it.storage).is_some_and(|it| it.compaction_index > 0)
    });
    run(&cluster.endpoints(), &["storage", "verify"]);
    let last_index = cluster.metric(0, "quorate_last_index").unwrap();
    cluster.kill(0).unwrap();
    cluster.start_node(0).unwrap();
    wait_until("the log is uploaded", || {
        status(&cluster).and_then(|it| it.backup?.archived_index) > Some(last_index)
    });
    assert!(!cluster.log_text(0).unwrap().contains("has a gap"));
}
