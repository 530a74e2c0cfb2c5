//! A bank whose accounts are in a replicated SQLite database. See `docs/library/database.md`.

use std::io::{self, BufRead, BufReader, ErrorKind};
use std::path::{Path, PathBuf};

use quorate::{Context, Database, Json, Snapshot, StateMachine, storage_failed};
use rusqlite::{Connection, ErrorCode, OpenFlags, OptionalExtension};
use serde::{Deserialize, Serialize};

const SETUP: &str = "
    PRAGMA journal_mode = WAL; -- A snapshot can read while commands write.
    PRAGMA synchronous = FULL; -- A commit survives a power loss.
    PRAGMA fullfsync = ON;     -- On macOS, too.
    PRAGMA journal_size_limit = 67108864; -- The WAL shrinks again after a restore.
    BEGIN;
    CREATE TABLE IF NOT EXISTS quorate (id INTEGER PRIMARY KEY, record BLOB NOT NULL) STRICT;
    CREATE TABLE IF NOT EXISTS accounts (name TEXT PRIMARY KEY, cents INTEGER NOT NULL) STRICT;
    COMMIT;
";

/// The state machine. Each node has its own database.
#[derive(Debug, Default)]
pub struct Bank {
    path: PathBuf,
    /// Always in a transaction, once the node has opened the database.
    connection: Option<Connection>,
}

/// Moves money to an account, which is created if necessary.
#[derive(Debug, Serialize, Deserialize)]
pub struct Payment {
    /// The account that pays, or `None` for a deposit of cash.
    pub from: Option<String>,
    /// The account that receives the money.
    pub to: String,
    /// The amount.
    pub cents: u32,
}

/// The result of a [`Payment`].
#[derive(PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reply {
    /// The money has moved.
    Paid,
    /// The account that should pay has too little.
    InsufficientFunds,
    /// The balance of the receiving account would overflow.
    BalanceTooHigh,
}

impl Bank {
    /// Returns the balance of an account in cents, or 0 if it does not exist.
    pub fn balance(&self, name: &str) -> i64 {
        self.query_balance(name).unwrap_or_else(|error| storage_failed(to_io(error)))
    }

    fn query_balance(&self, name: &str) -> rusqlite::Result<i64> {
        let mut select = self.sql().prepare_cached("SELECT cents FROM accounts WHERE name = ?1")?;
        Ok(select.query_one([name], |row| row.get(0)).optional()?.unwrap_or(0))
    }

    fn add(&self, name: &str, cents: i64) -> rusqlite::Result<()> {
        let sql =
            "INSERT INTO accounts VALUES (?1, ?2) ON CONFLICT DO UPDATE SET cents = cents + ?2";
        self.sql().prepare_cached(sql)?.execute((name, cents))?;
        Ok(())
    }

    fn pay(&self, payment: &Payment) -> rusqlite::Result<Reply> {
        let cents = i64::from(payment.cents);
        if self.query_balance(&payment.to)?.checked_add(cents).is_none() {
            return Ok(Reply::BalanceTooHigh);
        }
        if let Some(from) = &payment.from {
            if self.query_balance(from)? < cents {
                return Ok(Reply::InsufficientFunds);
            }
            self.add(from, -cents)?;
        }
        self.add(&payment.to, cents)?;
        Ok(Reply::Paid)
    }

    /// Opens a second connection, which keeps seeing the current commit while later ones follow.
    fn begin_read(&self) -> rusqlite::Result<Connection> {
        let reader = Connection::open_with_flags(&self.path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        reader.execute_batch("BEGIN")?;
        // SQLite chooses the commit at the first read, and not at `BEGIN`.
        read_record(&reader)?;
        Ok(reader)
    }

    fn sql(&self) -> &Connection {
        let connection = self.connection.as_ref().expect("the node opens the database first");
        // An I/O error can make SQLite roll back, even in a query. Only a restart brings those
        // commands back.
        if connection.is_autocommit() {
            storage_failed(io::Error::other("SQLite has rolled back the transaction"));
        }
        connection
    }
}

impl StateMachine for Bank {
    type Command = Json<Payment>;
    type Reply = Json<Reply>;

    fn apply(&mut self, _: &Context, Json(payment): Json<Payment>) -> Json<Reply> {
        // Only this node's database has failed, so the error must not become the reply.
        Json(self.pay(&payment).unwrap_or_else(|error| storage_failed(to_io(error))))
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        let reader = self.begin_read();
        Box::new(move |out| {
            let reader = reader.map_err(to_io)?;
            let sql = "SELECT name, cents FROM accounts ORDER BY name";
            let mut select = reader.prepare(sql).map_err(to_io)?;
            for account in select.query_map([], |row| row.try_into()).map_err(to_io)? {
                let account: (String, i64) = account.map_err(to_io)?;
                writeln!(out, "{}", serde_json::to_string(&account)?)?;
            }
            Ok(())
        })
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        for line in BufReader::new(source).lines() {
            let (name, cents): (String, i64) = serde_json::from_str(&line?)?;
            self.add(&name, cents).map_err(to_io)?;
        }
        Ok(())
    }

    fn database(&mut self) -> Option<&mut dyn Database> {
        Some(self)
    }
}

impl Database for Bank {
    fn open(&mut self, directory: &Path) -> io::Result<Option<Vec<u8>>> {
        self.path = directory.join("bank.sqlite");
        let connection = self.connection.insert(Connection::open(&self.path).map_err(to_io)?);
        connection.execute_batch(SETUP).map_err(to_io)?;
        connection.execute_batch("BEGIN").map_err(to_io)?;
        read_record(connection).map_err(to_io)
    }

    fn commit(&mut self, record: &[u8]) -> io::Result<()> {
        self.sql().execute("REPLACE INTO quorate VALUES (1, ?1)", [record]).map_err(to_io)?;
        self.sql().execute_batch("COMMIT; BEGIN").map_err(to_io)
    }

    fn check_integrity(&mut self) -> io::Result<()> {
        let finding: String =
            self.sql().query_row("PRAGMA integrity_check", [], |row| row.get(0)).map_err(to_io)?;
        if finding != "ok" {
            return Err(io::Error::new(ErrorKind::InvalidData, finding));
        }
        // SQLite does not check that text is UTF-8, but a snapshot reads every value.
        self.snapshot(self.max_feature_level())(&mut io::sink())
    }
}

fn read_record(connection: &Connection) -> rusqlite::Result<Option<Vec<u8>>> {
    connection.query_one("SELECT record FROM quorate", [], |row| row.get(0)).optional()
}

/// The node tells damage and a full disk from other failures by the kind of the error.
fn to_io(error: rusqlite::Error) -> io::Error {
    // The tables are strict, so only damage can give a value another type.
    let is_garbled =
        matches!(error, rusqlite::Error::InvalidColumnType(..) | rusqlite::Error::Utf8Error(..));
    let kind = match error.sqlite_error_code() {
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => ErrorKind::InvalidData,
        Some(ErrorCode::DiskFull) => ErrorKind::StorageFull,
        None if is_garbled => ErrorKind::InvalidData,
        Some(_) | None => ErrorKind::Other,
    };
    io::Error::new(kind, error)
}
