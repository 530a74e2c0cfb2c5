//! The files of `quorate backup`.

use crate::support::dev::Dev;
use crate::support::run::{quorate, write};

#[test]
#[ignore = "needs server processes"]
fn backups_are_not_overwritten_and_corruption_is_detected() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    let dev = Dev::start(1, &dir.path().join("data"));
    let file = write(dir.path(), "a.backup", "mine");
    let create = ["backup", "create", "--file", &file];
    dev.run(&create).check(1, &["err:a.backup already exists", "err:--overwrite"]);
    assert_eq!(std::fs::read(&file).expect("a file"), b"mine");
    // A partial file that an interrupted backup left behind does not affect the next backup.
    write(dir.path(), "a.backup.quorate-part", "x".repeat(100_000));
    let foreign = write(dir.path(), "a.backup.part", "mine");
    let made = dev.run(&[&create[..], &["--overwrite", "-o", "json"]].concat()).json();
    assert!(!dir.path().join("a.backup.quorate-part").exists(), "the file has its name");
    assert_eq!(std::fs::read(foreign).expect("a file"), b"mine");
    assert_eq!(
        (&made["newest_base"]["voters"], &made["newest_base"]["definitions"]),
        (&serde_json::json!([1]), &serde_json::json!(1))
    );
    for command in ["list", "verify"] {
        assert_eq!(
            quorate(&["backup", command, &file, "-o", "json"]).json()["ranges"],
            made["ranges"]
        );
    }
    quorate(&["backup", "restore", &file, "--data-dir", &at("restored")])
        .check(0, &["err:still hold the old data", "err:quorate cluster resume"]);
    quorate(&["backup", "restore", &file, "--data-dir", &at("data")])
        .check(1, &["err:already exists"]);

    let whole = std::fs::read(&file).expect("a file");
    let mut flipped = whole.clone();
    assert_eq!(made["bytes"], whole.len());
    let last_object = whole.windows(4).rposition(|magic| magic == b"QARC").expect("an object");
    flipped[last_object + 10] ^= 1;
    for (bytes, expected) in [
        (&flipped[..], "err:does not match its checksum"),
        (&whole[..whole.len() - 1], "err:copy it again"),
        (&whole[..0], "err:the file is empty"),
        (b"id,event\n", "err:this is not a backup"),
    ] {
        let file = write(dir.path(), "b.backup", bytes);
        quorate(&["backup", "verify", &file]).check(1, &[expected]);
        quorate(&["backup", "restore", &file, "--data-dir", &at("new")]).check(1, &[expected]);
        assert!(!dir.path().join("new").exists() && !dir.path().join("new.unfinished").exists());
    }
    dev.end("KILL");
    let refused = quorate(&["backup", "create", "--file", &at("c"), "--endpoint", "127.0.0.1:1"]);
    refused.check(6, &["err:connection refused"]);
    assert!(
        !dir.path().join("c").exists() && !dir.path().join("c.quorate-part").exists(),
        "nothing is left"
    );
}
