//! The first pass over the file. It checks every row before the first row is proposed. It also
//! computes the session id from the hash of the file, so that a second import of the same file
//! continues the first one.

use std::collections::BTreeMap;

use crate::error::CliError;
use crate::import::FileKind;
use crate::import::known_ids::KnownIds;
use crate::import::progress::Progress;
use crate::import::source::Source;

/// The maximum number of distinct events, and of target states, that are counted.
const MAX_NAMES: usize = 1000;

/// The result of the first pass of an import, which checks and counts the rows.
#[derive(Debug)]
pub(crate) struct Scan {
    /// The number of rows.
    pub(crate) rows: u64,
    /// How many of them hold the records of a stream.
    pub(crate) record_rows: u64,
    /// The number of different ids, or a lower bound if `ids_exact` is false.
    pub(crate) ids: u64,
    pub(crate) ids_exact: bool,
    /// Rows by event.
    pub(crate) events: BTreeMap<String, u64>,
    /// Rows by target state or present state.
    pub(crate) targets: BTreeMap<String, u64>,
    /// Whether `targets` has all states of the file.
    pub(crate) has_all_states: bool,
    /// The session id of the import: a hash of the file's content and the machine name, and for a
    /// table also of the options.
    pub(crate) session: u128,
}

/// Reads the whole file to be imported. Checks and counts its rows, and computes the session id.
pub(crate) fn scan(
    source: &Source,
    machine: &str,
    progress: &mut Progress,
) -> Result<Scan, CliError> {
    let mut rows = source.rows()?;
    let mut known = KnownIds::new();
    let mut found = Scan {
        rows: 0,
        record_rows: 0,
        ids: 0,
        ids_exact: true,
        events: BTreeMap::new(),
        targets: BTreeMap::new(),
        has_all_states: false,
        session: 0,
    };
    while let Some(row) = rows.next_row()? {
        found.rows = row.number;
        found.record_rows += u64::from(row.has_records());
        found.ids += u64::from(known.insert(&row.fields.id));
        count(&mut found.events, row.fields.event);
        count(&mut found.targets, row.fields.to.or(row.fields.state));
        progress.checked(row.number, rows.bytes_read());
    }
    if known.has_forgotten() {
        found.ids = known.len();
        found.ids_exact = false;
    }
    found.has_all_states = found.targets.len() < MAX_NAMES;
    let mut hash = rows.into_hash();
    // The zero byte separates the file from the machine name in the hash. This is unambiguous,
    // because a name has no zero byte.
    hash.update(&[0]);
    hash.update(machine.as_bytes());
    // Creating an instance again does no harm, so a table can be retried with other options. The
    // events of a log would be applied twice.
    if let FileKind::Instances { allow_overdue, skip_undo, .. } = source.kind {
        hash.update(&[allow_overdue, skip_undo].map(u8::from));
        hash.update(source.options.fingerprint().as_bytes());
    }
    found.session =
        u128::from_be_bytes(*hash.finish().as_ref().first_chunk().expect("a SHA-256 has 32 bytes"));
    Ok(found)
}

fn count(names: &mut BTreeMap<String, u64>, name: Option<String>) {
    let Some(name) = name else { return };
    if let Some(rows) = names.get_mut(&name) {
        *rows += 1;
    } else if names.len() < MAX_NAMES {
        names.insert(name, 1);
    }
}

#[cfg(test)]
mod tests {
    use super::{FileKind, Progress, Source, scan};

    /// A user may continue an import with a newer version of Quorate. With another session id, that
    /// version would apply the first rows again.
    #[test]
    fn the_session_id_of_a_file_never_changes() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("rows.csv");
        std::fs::write(&path, "id,event\n1,open\n").unwrap();
        let found = scan(
            &Source::open(
                &path,
                FileKind::Events { create: true, allow_effects: false },
                Default::default(),
            )
            .unwrap(),
            "door",
            &mut Progress::check(0),
        )
        .unwrap();
        assert_eq!(found.session, 0xbe75d00b0e682df1f52c31098b5622d7);
    }
}
