//! Large documents, the CLI, and searches through files.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::SystemTime;

use memchr::memmem;
use quorate_api::cluster::ClusterStatus;
use quorate_api::feed::{EventFilter, Start};
use quorate_client::{Client, ClientConfig, Endpoint};
use quorate_e2e::{Cluster, http, quorate};
use rand::{Rng, SeedableRng};
use rand_xoshiro::Xoshiro256PlusPlus;
use serde_json::{Value, json};
use zstd::zstd_safe;

pub(crate) const DOCUMENTS: &str = "/v1/machines/doc/instances";

const DOCUMENT: &str = r#"
format = 1
machine = "doc"
version = 1
initial = "Open"
[context]
body = { type = "json" }
[states.Open]
on.touch = "Open"
"#;

pub(crate) fn wait_until(what: &str, condition: impl FnMut() -> bool) {
    quorate_e2e::wait_until(what, condition).unwrap();
}

pub(crate) fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis().try_into().unwrap()
}

/// Sends a request, and returns the status and the whole response. A `PUT` has a TOML body.
pub(crate) fn send(api: &str, method: &str, path: &str, body: &str) -> (u16, String) {
    let media_type = if method == "PUT" { "application/toml" } else { "application/json" };
    let response = http::request(api, method, path, &[("Content-Type", media_type)], body).unwrap();
    (http::status(&response).unwrap_or_default(), response)
}

pub(crate) fn define(api: &str, machine: &str, toml: &str) {
    let (status, response) = send(api, "PUT", &format!("/v1/machines/{machine}"), toml);
    assert!(status < 300, "{response}");
}

pub(crate) fn define_documents(api: &str) {
    define(api, "doc", DOCUMENT);
}

/// Text that cannot be compressed, so that it fills disks and can be found in files.
pub(crate) fn noise(seed: usize, len: usize) -> String {
    let mut bytes = vec![0; len];
    Xoshiro256PlusPlus::seed_from_u64(seed as u64).fill_bytes(&mut bytes);
    for byte in &mut bytes {
        *byte = b'#' + *byte % 56;
    }
    String::from_utf8(bytes).unwrap()
}

pub(crate) fn body_of(id: usize) -> String {
    noise(id, 6_000)
}

/// Creates `doc/document-ID`, and returns the status and the response.
pub(crate) fn create_document(api: &str, id: usize) -> (u16, String) {
    create_with_body(api, id, &body_of(id))
}

/// Like [`create_document`], but it takes far fewer of these to fill a disk.
pub(crate) fn create_large_document(api: &str, id: usize) -> (u16, String) {
    create_with_body(api, id, &noise(id, 48_000))
}

fn create_with_body(api: &str, id: usize, body: &str) -> (u16, String) {
    let body = json!({ "id": format!("document-{id}"), "context": { "body": body } });
    send(api, "POST", DOCUMENTS, &body.to_string())
}

pub(crate) fn create_documents(api: &str, ids: Range<usize>) {
    for id in ids {
        let (status, response) = create_document(api, id);
        assert_eq!(status, 201, "{response}");
    }
}

/// What a command has written to stdout and stderr.
pub(crate) fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Runs a command that must succeed, and returns its stdout.
pub(crate) fn run(endpoints: &str, args: &[&str]) -> String {
    let output = quorate_e2e::cli(endpoints, args).unwrap();
    assert!(output.status.success(), "{args:?}: {}", text(&output));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Runs a command that needs no cluster.
pub(crate) fn offline(env: &[(String, String)], args: &[&str]) -> Output {
    Command::new(quorate().unwrap()).envs(env.iter().cloned()).args(args).output().unwrap()
}

pub(crate) fn status(cluster: &Cluster) -> Option<ClusterStatus> {
    let output = cluster.cli(&["-o", "json", "cluster", "status"]).unwrap();
    serde_json::from_slice(&output.stdout).ok()
}

pub(crate) fn wait_for_doctor(cluster: &Cluster, finding: &str) -> String {
    let mut report = String::new();
    wait_until(&format!("the doctor says {finding:?}"), || {
        report = text(&cluster.cli(&["doctor"]).unwrap());
        report.contains(finding)
    });
    report
}

/// Waits until the continuous backup covers all that has happened so far.
pub(crate) fn wait_for_backup(cluster: &Cluster) {
    let now = Some(now_ms());
    wait_until("the backup has caught up", || {
        let backup = status(cluster).and_then(|status| status.backup);
        backup.is_some_and(|backup| backup.restorable_until_ms > now)
    });
}

/// All files below a path, or the path itself if it is a file.
pub(crate) fn files_below(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else {
        return Vec::from_iter(path.is_file().then(|| path.to_owned()));
    };
    entries.flatten().flat_map(|entry| files_below(&entry.path())).collect()
}

/// The files that hold some of `noise`, even compressed.
pub(crate) fn files_with(path: &Path, noise: &str) -> Vec<PathBuf> {
    let pieces: Vec<&str> = (0..8).map(|piece| &noise[16 * piece..][..16]).collect();
    let mut files = files_below(path);
    files.retain(|path| find_stored(&fs::read(path).unwrap_or_default(), &pieces).is_some());
    files
}

/// Returns the offset in `file` of one of `texts`, or of the middle of a Zstandard frame that has one.
/// LZ4 stores the first occurrence of a text that does not repeat as it is.
pub(crate) fn find_stored(file: &[u8], texts: &[&str]) -> Option<usize> {
    let find = |bytes: &[u8]| texts.iter().find_map(|text| memmem::find(bytes, text.as_bytes()));
    let in_frame = |start: usize| {
        let len = zstd_safe::find_frame_compressed_size(&file[start..]).ok()?;
        find(&zstd::decode_all(&file[start..][..len]).ok()?).map(|_| start + len / 2)
    };
    let magic = zstd_safe::MAGICNUMBER.to_le_bytes();
    find(file).or_else(|| memmem::find_iter(file, &magic).find_map(in_frame))
}

/// Reads the whole feed.
pub(crate) async fn feed(endpoints: &str) -> Vec<Value> {
    let client = Client::new(ClientConfig::new(Endpoint::parse_list(endpoints).unwrap())).unwrap();
    let newest = client.events(&EventFilter::default(), 1).await.unwrap().events.pop();
    let Some(newest) = newest else { return Vec::new() };
    let mut watch = client.watch_all().from(Start::Oldest).await.unwrap();
    let mut events = Vec::new();
    loop {
        let event = watch.next().await.unwrap();
        events.push(serde_json::to_value(&event).unwrap());
        if event.position == newest.position {
            return events;
        }
    }
}
