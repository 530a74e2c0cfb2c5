//! `quorate key`: manages signing keys, and verifies signatures for `history --verify`. Keys are
//! generated locally; the cluster only receives the public half.

use std::cell::Cell;
use std::fs::OpenOptions;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use hex::FromHex;
use quorate_api::history::{HistoryKind, HistoryPage, HistoryRecord};
use quorate_api::signed::{PURPOSE, SignedText};
use quorate_api::status_codes::Exit;
use quorate_client::SigningKey;
use quorate_machine::verify_signature;

use crate::context::Context;
use crate::error::CliError;
use crate::output::stderr::{note, warn};

#[derive(clap::Subcommand, Debug)]
pub(crate) enum KeyCommand {
    /// Create a signing key for a principal and register its public key
    Create {
        /// The principal's name (see `quorate token list`)
        name: String,
        /// Where to write the private key; must not exist [default: NAME.key]
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Revoke a principal's signing key; signatures in histories stay valid
    Revoke {
        /// The principal's name (see `quorate token list`)
        name: String,
    },
}

pub(crate) async fn run(context: &mut Context, command: KeyCommand) -> Result<Exit, CliError> {
    match command {
        KeyCommand::Create { name, file } => {
            let file = file.unwrap_or_else(|| PathBuf::from(format!("{name}.key")));
            create(context, &name, &file).await?;
        }
        KeyCommand::Revoke { name } => {
            let revoked = context.client.revoke_key(&name).await.map_err(CliError::from_write)?;
            match context.output.is_table() {
                true => context.output.line(&format!("revoked the key of {name} on all nodes"))?,
                false => context.output.value(&revoked)?,
            }
        }
    }
    Ok(Exit::Ok)
}

/// Creates a signing key and registers its public key. The key file is created first: if that
/// fails, the cluster is unchanged.
async fn create(context: &mut Context, name: &str, path: &Path) -> Result<(), CliError> {
    let cannot = |error: std::io::Error| {
        CliError::new(Exit::Error, format!("cannot write {}: {error}", path.display()))
            .hint("choose a new file with --file")
    };
    let mut key = SigningKey::generate(name)
        .map_err(|error| CliError::new(Exit::Error, error.to_string()))?;
    let mut file =
        OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).map_err(cannot)?;
    let added = match context.client.add_key(&mut key).await {
        Ok(added) => added,
        Err(error) => {
            let _ = std::fs::remove_file(path);
            let failure = CliError::from_write(error);
            let in_doubt = matches!(failure.exit, Exit::Unknown | Exit::Applied);
            return Err(if in_doubt { failure.hint(recreate_hint(name)) } else { failure });
        }
    };
    let written = file.write_all(key.to_text().as_bytes()).and_then(|()| file.sync_all());
    written.map_err(|error| cannot(error).hint(recreate_hint(name)))?;
    if !context.output.is_table() {
        return context.output.value(&added);
    }
    context.output.line(&path.display().to_string())?;
    let path = path.display();
    let public_key = key.public_key();
    note(&format!(
        "keep the file secret; sign with `quorate propose --sign {path}`\npublic key: {public_key}"
    ));
    Ok(())
}

fn recreate_hint(name: &str) -> String {
    format!("run `quorate key revoke {name}` and create the key again")
}

/// Reads a key file.
pub(crate) fn read(path: &Path) -> Result<SigningKey, CliError> {
    let cannot = |reason: String| CliError::usage(format!("{}: {reason}", path.display()));
    let mut text = String::new();
    let file = std::fs::File::open(path).map_err(|error| cannot(error.to_string()))?;
    file.take(MAX_FILE_BYTES)
        .read_to_string(&mut text)
        .map_err(|error| cannot(error.to_string()))?;
    SigningKey::parse(&text).map_err(|error| {
        cannot(error.to_string()).hint("create one with `quorate key create NAME`")
    })
}

/// The default expiry time of a proposal that is signed now, in milliseconds since 1970.
pub(crate) fn default_until_ms() -> u64 {
    let until =
        SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default() + VALID_FOR;
    u64::try_from(until.as_millis()).unwrap_or(u64::MAX)
}

/// Verifies a page of a history, and reports and counts the invalid signatures.
pub(crate) fn verify(page: &HistoryPage, invalid: &Cell<u64>) {
    for record in &page.records {
        if let Err(reason) = signer(&page.machine, &page.id, record) {
            invalid.set(invalid.get() + 1);
            warn(&format!(
                "the signature of entry {}:{} is INVALID: {reason}",
                record.term, record.index
            ));
        }
    }
}

/// The text in the SIGNATURE column of `history --verify`: the signer, "unsigned", or why the
/// signature is invalid.
pub(crate) fn describe_signature(machine: &str, id: &str, record: &HistoryRecord) -> String {
    match signer(machine, id, record) {
        Ok(Some((name, key))) => format!("signed by {name} with key {key}"),
        Ok(None) => "unsigned".to_owned(),
        Err(reason) => format!("INVALID: {reason}"),
    }
}

/// Verifies the signature of a history record, and checks that the record matches the signed
/// proposal. Returns the signer's name and public key, or `None` if the record is unsigned.
fn signer(
    machine: &str,
    id: &str,
    record: &HistoryRecord,
) -> Result<Option<(String, String)>, &'static str> {
    let Some(proof) = &record.signed else { return Ok(None) };
    let key = FromHex::from_hex(&proof.public_key).map_err(|_| "the public key is malformed")?;
    let signature =
        FromHex::from_hex(&proof.signature).map_err(|_| "the signature is malformed")?;
    if !verify_signature(&key, &proof.text, &signature) {
        return Err("the signature does not match the text and the key");
    }
    let text: SignedText =
        serde_json::from_str(&proof.text).map_err(|_| "the signed text is not a proposal")?;
    let proposal = &text.proposal;
    let same_trigger = match &record.kind {
        HistoryKind::Created { .. }
        | HistoryKind::TimedOut { .. }
        | HistoryKind::Forced { .. }
        | HistoryKind::Migrated { .. }
        | HistoryKind::Deleted { .. }
        | HistoryKind::Incident { .. }
        | HistoryKind::Defined
        | HistoryKind::Other => false,
        HistoryKind::Committed { event, to, .. } => match &proposal.event {
            Some(signed) => signed == event,
            None => proposal.to.as_ref() == Some(to),
        },
        HistoryKind::Rejected { event, to, .. } => (&proposal.event, &proposal.to) == (event, to),
    };
    let same = text.purpose == PURPOSE
        && (text.machine.as_str(), text.id.as_str()) == (machine, id)
        && same_trigger
        && proposal.data == record.data
        && record.actor.as_ref() == Some(&text.by);
    if !same {
        return Err("the signed proposal does not match the history record");
    }
    if record.time_ms > text.until_ms {
        return Err("the proposal had expired");
    }
    Ok(Some((text.by, proof.public_key.clone())))
}

/// The default lifetime of a signed proposal.
const VALID_FOR: Duration = Duration::from_secs(600);
/// The maximum size of a key file, in bytes.
const MAX_FILE_BYTES: u64 = 64 * 1024;

#[cfg(test)]
mod tests {
    use quorate_api::history::{HistoryKind, HistoryRecord};
    use quorate_api::proposal::Propose;
    use quorate_api::signed::Proof;
    use quorate_client::SigningKey;

    use super::describe_signature;

    #[test]
    fn a_record_must_match_the_signed_proposal() {
        let key = SigningKey::generate("ann").expect("there are random bytes");
        let start = Propose { event: Some("start".to_owned()), ..Propose::default() };
        let signed = key.sign("job", "7", &start, "k", 100);
        let text = signed.text().to_owned();
        let signature = signed.signature().to_owned();
        let committed = |event: &str| HistoryKind::Committed {
            event: event.to_owned(),
            from: "Init".to_owned(),
            to: "Running".to_owned(),
        };
        let good = HistoryRecord {
            tasks: Vec::new(),
            cause: None,
            deferred_ms: None,
            deferred_sequence: None,
            sent: Vec::new(),
            spawned: Vec::new(),
            error_code: None,
            context: None,
            kind: committed("start"),
            revision: 2,
            version: 1,
            index: 4,
            term: 1,
            time_ms: 100,
            created_ms: None,
            actor: Some("ann".to_owned()),
            request_id: Some("k".to_owned()),
            data: None,
            signed: Some(Proof { text: text.clone(), signature, public_key: key.public_key() }),
        };
        let text = describe_signature("job", "7", &good);
        assert_eq!(text, format!("signed by ann with key {}", key.public_key()));
        assert_eq!(
            describe_signature("job", "7", &HistoryRecord { signed: None, ..good.clone() }),
            "unsigned"
        );
        let with = |change: &dyn Fn(&mut Proof)| {
            let mut record = good.clone();
            record.signed.as_mut().map(change);
            record
        };
        let other = SigningKey::generate("ann").expect("there are random bytes").public_key();
        for (record, id) in [
            (good.clone(), "8"),
            (HistoryRecord { kind: committed("stop"), ..good.clone() }, "7"),
            (HistoryRecord { data: Some(serde_json::Map::new()), ..good.clone() }, "7"),
            (HistoryRecord { actor: Some("bob".to_owned()), ..good.clone() }, "7"),
            (HistoryRecord { time_ms: 101, ..good.clone() }, "7"),
            (with(&|proof| proof.text = text.replace("start", "stop")), "7"),
            (with(&|proof| proof.public_key = other.clone()), "7"),
            (with(&|proof| proof.signature.truncate(126)), "7"),
        ] {
            let text = describe_signature("job", id, &record);
            assert!(text.starts_with("INVALID"), "{text}: {record:?}");
        }
    }
}
