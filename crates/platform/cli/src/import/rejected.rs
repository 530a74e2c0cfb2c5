//! Writes the rows that the cluster rejected to a CSV file, in input order. Each record has the row
//! number, the line, the cells and the reason.
//!
//! A repeated import rewrites this file. The cluster may no longer store its replies to the oldest
//! rows, so their rejections are copied from the old file. The new file replaces the old file at
//! the end.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use csv::StringRecord;
use quorate_api::status_codes::Exit;

use crate::error::CliError;
use crate::import::row::Row;
use crate::import::source::Source;
use crate::output::stderr::warn;

/// Refuses to write the rejected rows over the imported file, or over any file that is not the
/// output of an earlier import.
pub(crate) fn refuse_overwrite(import: &Path, chosen: Option<&Path>) -> Result<(), CliError> {
    let beside = with_suffix(import, ".rejected.csv");
    let rejected = chosen.unwrap_or(&beside);
    let what = if is_same_file(import, rejected) {
        format!("{} is the input file; rejected rows would overwrite it", rejected.display())
    } else if let Err(error) = check_replaceable(rejected) {
        error.to_string()
    } else {
        return Ok(());
    };
    Err(CliError::usage(what).hint("choose another file with --rejected"))
}

/// Fails if `path` is a regular file with content other than rejected rows.
fn check_replaceable(path: &Path) -> io::Result<()> {
    if !std::fs::metadata(path).is_ok_and(|found| found.is_file() && found.len() > 0) {
        return Ok(());
    }
    let header = csv::Reader::from_path(path).and_then(|mut reader| reader.headers().cloned());
    if header
        .is_ok_and(|header| header.iter().rev().take(2).eq(["rejected_detail", "rejected_code"]))
    {
        return Ok(());
    }
    let what = format!("{} exists and does not contain rejected rows", path.display());
    Err(io::Error::new(io::ErrorKind::AlreadyExists, what))
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

/// Whether both paths name the same file, also through links. False if one of them does not exist.
fn is_same_file(one: &Path, other: &Path) -> bool {
    #[cfg(unix)]
    {
        use std::os::unix::fs::MetadataExt as _;
        let identity =
            |path: &Path| std::fs::metadata(path).map(|found| (found.dev(), found.ino())).ok();
        identity(one).is_some_and(|found| identity(other) == Some(found))
    }
    #[cfg(not(unix))]
    {
        one.canonicalize().is_ok_and(|found| other.canonicalize().is_ok_and(|path| path == found))
    }
}

/// A row of the imported file that the cluster rejected, or may have rejected. The second case
/// occurs if an earlier import sent the row and the cluster no longer stores the reply.
#[derive(Debug)]
pub(crate) struct RejectedRow {
    pub(crate) number: u64,
    pub(crate) line: u64,
    pub(crate) cells: Vec<String>,
    /// The code and the detail of the rejection. `None` if the cluster no longer has the reply.
    pub(crate) reason: Option<(&'static str, String)>,
}

/// The CSV file of rejected rows. It is created with the first rejected row, or immediately if the
/// user chose the path.
#[derive(Debug)]
pub(crate) struct RejectedFile {
    path: PathBuf,
    columns: Vec<String>,
    writer: Option<csv::Writer<File>>,
    /// Whether `--rejected` was omitted. The file then falls back to the current directory if the
    /// default path is not writable.
    is_default: bool,
    /// The file of rejected rows from an earlier import, if there is one.
    known: Option<KnownRows>,
    /// The file being written, and the file from an earlier import that it replaces at the end.
    replaces: Option<(PathBuf, PathBuf)>,
}

/// A reader for the file of rejected rows that an earlier import wrote.
#[derive(Debug)]
struct KnownRows {
    reader: csv::Reader<File>,
    next: Option<StringRecord>,
}

impl KnownRows {
    /// Opens the rejected rows of an earlier import. `None` if `path` does not exist or is not a
    /// regular file (for example `/dev/stdout`).
    fn open(path: &Path) -> Option<KnownRows> {
        std::fs::metadata(path).ok().filter(std::fs::Metadata::is_file)?;
        let mut known = KnownRows { reader: csv::Reader::from_path(path).ok()?, next: None };
        known.advance();
        Some(known)
    }

    fn advance(&mut self) {
        let mut row = StringRecord::new();
        let found = self.reader.read_record(&mut row).is_ok_and(|found| found);
        self.next = found.then_some(row);
    }

    /// Looks up row `number` among the rows that an earlier import rejected. Returns the stored row
    /// only if it matches `line` and `cells`, because the imported file may have changed since
    /// then. `number` must increase from call to call.
    fn take(&mut self, number: u64, line: u64, cells: &[String]) -> Option<StringRecord> {
        let number_of = |row: &StringRecord| row.get(0).and_then(|cell| cell.parse::<u64>().ok());
        while self
            .next
            .as_ref()
            .is_some_and(|row| number_of(row).is_none_or(|known| known < number))
        {
            self.advance();
        }
        let row = self.next.as_ref().filter(|row| number_of(row) == Some(number))?;
        let line = line.to_string();
        let same = row.len() == cells.len() + 4
            && row
                .iter()
                .skip(1)
                .zip([&line].into_iter().chain(cells))
                .all(|(known, cell)| known == cell);
        same.then(|| row.clone())
    }
}

impl RejectedFile {
    /// Prepares the file of rejected rows: at the path `chosen`, or else next to the imported file.
    pub(crate) fn new(
        import: &Path,
        chosen: Option<PathBuf>,
        columns: &[String],
    ) -> Result<RejectedFile, CliError> {
        let columns = columns.to_vec();
        let is_default = chosen.is_none();
        let path = chosen.unwrap_or_else(|| with_suffix(import, ".rejected.csv"));
        let known = KnownRows::open(&path);
        let mut file =
            RejectedFile { path, columns, writer: None, is_default, known, replaces: None };
        if !is_default {
            file.open()?;
        }
        Ok(file)
    }

    /// Appends `row` to the file of rejected rows.
    ///
    /// If `row.reason` is `None`, the cluster has forgotten whether it rejected the row. In that
    /// case, this method copies the row's rejection from the output of the previous import. If that
    /// output has no such rejection, nothing is written.
    pub(crate) fn write(&mut self, row: &RejectedRow) -> Result<(), CliError> {
        let Some((code, detail)) = &row.reason else {
            let known =
                self.known.as_mut().and_then(|known| known.take(row.number, row.line, &row.cells));
            let Some(known) = known else { return Ok(()) };
            self.open()?;
            return self.record(known.iter());
        };
        self.open()?;
        let number = row.number.to_string();
        let line = row.line.to_string();
        let place = [number.as_str(), line.as_str()];
        let cells = row.cells.iter().map(String::as_str);
        self.record(place.into_iter().chain(cells).chain([*code, detail.as_str()]))
    }

    /// Preserves the previous import's rejections when this import stops early: copies those after
    /// row number `completed` to the new file.
    pub(crate) fn keep_rest(&mut self, source: &Source, completed: u64) -> Result<(), CliError> {
        if self.writer.is_none() || self.known.is_none() {
            return Ok(());
        }
        let mut rows = source.rows()?;
        while self.known.as_ref().is_some_and(|known| known.next.is_some())
            && let Some(row) = rows.next_row()?
        {
            if row.number > completed {
                let Row { number, line, cells, .. } = row;
                self.write(&RejectedRow { number, line, cells, reason: None })?;
            }
        }
        Ok(())
    }

    /// Flushes the file of rejected rows, and lets it replace the previous import's file. Returns
    /// its path, or `None` if no file was written.
    pub(crate) fn finish(mut self) -> Result<Option<PathBuf>, CliError> {
        let Some(writer) = &mut self.writer else { return Ok(None) };
        let written = writer.flush().and_then(|()| match &self.replaces {
            Some((new, existing)) => std::fs::rename(new, existing),
            None => Ok(()),
        });
        written.map_err(|error| CliError::file(&self.path, "write", &error))?;
        Ok(Some(self.path))
    }

    fn open(&mut self) -> Result<(), CliError> {
        if self.writer.is_some() {
            return Ok(());
        }
        let file = match self.create() {
            Ok(file) => file,
            Err(error) if self.is_default => {
                let beside = self.path.clone();
                self.path = PathBuf::from(beside.file_name().unwrap_or(beside.as_os_str()));
                warn(&format!(
                    "cannot write {} ({error}); writing rejected rows to {}",
                    beside.display(),
                    self.path.display()
                ));
                self.known = KnownRows::open(&self.path);
                self.create().map_err(|error| CliError::file(&self.path, "write", &error))?
            }
            Err(error) => return Err(CliError::file(&self.path, "write", &error)),
        };
        self.writer = Some(csv::Writer::from_writer(file));
        let columns = std::mem::take(&mut self.columns);
        let head = ["row", "line"].into_iter().chain(columns.iter().map(String::as_str));
        self.record(head.chain(["rejected_code", "rejected_detail"]))
    }

    fn create(&mut self) -> io::Result<File> {
        check_replaceable(&self.path)?;
        if self.known.is_none() {
            return File::create(&self.path);
        }
        let existing = self.path.canonicalize()?;
        let new = with_suffix(&existing, ".new");
        check_replaceable(&new)?;
        let file = File::create(&new)?;
        self.replaces = Some((new, existing));
        Ok(file)
    }

    fn record<'a>(&mut self, cells: impl Iterator<Item = &'a str>) -> Result<(), CliError> {
        let Some(writer) = &mut self.writer else { return Ok(()) };
        writer.write_record(cells).map_err(|error| {
            CliError::new(Exit::Error, format!("cannot write {}: {error}", self.path.display()))
        })
    }
}
