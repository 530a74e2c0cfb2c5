//! The session table's encoding in snapshots. Numbers are little-endian `u64`s. Each length prefix
//! is checked against its limit before anything is allocated.

use std::io::{self, Read, Write};

use bytes::Bytes;

use crate::request::PrincipalId;
use crate::session::table::{CachedReply, ReplyRecord, Session, SessionLimits, Sessions};
use crate::wire::command::MAX_KEY_BYTES;

/// Writes the session tables in this order: the counter `uses`, the open sessions, the ids of
/// closed sessions, `keys_since_ms`, and the request keys of each principal.
pub(crate) fn write(tables: &Sessions, out: &mut dyn Write) -> io::Result<()> {
    write_number(out, tables.uses)?;
    write_number(out, tables.sessions.len() as u64)?;
    for (id, session) in &tables.sessions {
        out.write_all(&id.to_le_bytes())?;
        write_number(out, session.principal.0)?;
        write_number(out, session.last_use)?;
        write_number(out, session.last_use_ms)?;
        write_number(out, session.floor)?;
        write_number(out, session.replies.len() as u64)?;
        for (sequence, record) in session.replies.iter() {
            write_number(out, *sequence)?;
            write_record(out, record)?;
        }
    }
    write_number(out, tables.closed.values().map(|ids| ids.len() as u64).sum())?;
    for (principal, ids) in &tables.closed {
        for id in ids.iter() {
            out.write_all(&id.to_le_bytes())?;
            write_number(out, principal.0)?;
        }
    }
    write_number(out, tables.keys_since_ms)?;
    write_number(out, tables.key_shares.len() as u64)?;
    for (principal, share) in &tables.key_shares {
        write_number(out, principal.0)?;
        write_number(out, share.since_ms)?;
        write_number(out, share.by_age.len() as u64)?;
        for (uptime_ms, key) in share.by_age.iter() {
            write_number(out, *uptime_ms)?;
            write_bytes(out, key)?;
            write_record(
                out,
                tables.keys.get(key).expect("each key in the order of age is in the table"),
            )?;
        }
    }
    Ok(())
}

/// Reads the tables of sessions and keys in the format of [`write`].
pub(crate) fn read(limits: SessionLimits, source: &mut dyn Read) -> io::Result<Sessions> {
    let mut tables = Sessions::new(limits);
    let limits = tables.limits.clone();
    tables.uses = read_number(source)?;
    for _ in 0..read_len(source, limits.max_sessions_len)? {
        let id = u128::from_le_bytes(read_array(source)?);
        let principal = PrincipalId(read_number(source)?);
        let last_use = (read_number(source)?, read_number(source)?);
        let mut session = Session::new(principal, last_use, read_number(source)?);
        let len = read_len(source, limits.max_session_replies_len)?;
        for _ in 0..len {
            session.replies.insert(read_number(source)?, read_record(source)?);
        }
        let complete = session.replies.len() == len;
        if !complete || !tables.restore_session(id, session) {
            return Err(invalid("a session is invalid"));
        }
    }
    for _ in 0..read_len(source, limits.max_closed_sessions_len)? {
        let id = u128::from_le_bytes(read_array(source)?);
        let principal = PrincipalId(read_number(source)?);
        if tables.sessions.contains_key(&id) || !tables.remember_closed(id, principal) {
            return Err(invalid("a closed session is also open, or is listed twice"));
        }
    }
    tables.keys_since_ms = read_number(source)?;
    for _ in 0..read_len(source, limits.max_principals_len)? {
        let principal = PrincipalId(read_number(source)?);
        if tables.key_shares.contains_key(&principal) {
            return Err(invalid("a principal is listed twice"));
        }
        tables.key_share(principal).since_ms = read_number(source)?;
        for _ in 0..read_len(source, limits.max_keys_len - tables.keys.len())? {
            let uptime_ms = read_number(source)?;
            let key = read_bytes(source, MAX_KEY_BYTES)?;
            if !tables.add_key(principal, uptime_ms, key, read_record(source)?) {
                return Err(invalid("a key is listed twice or out of order"));
            }
        }
    }
    Ok(tables)
}

fn write_record(out: &mut dyn Write, record: &ReplyRecord) -> io::Result<()> {
    write_number(out, record.command_hash)?;
    match &record.cached {
        CachedReply::Reply(reply) => {
            out.write_all(&[0])?;
            write_bytes(out, reply)
        }
        CachedReply::Malformed => out.write_all(&[1]),
    }
}

fn read_record(source: &mut dyn Read) -> io::Result<ReplyRecord> {
    let command_hash = read_number(source)?;
    let cached = match read_array(source)? {
        [0] => CachedReply::Reply(read_bytes(source, MAX_REPLY_BYTES)?[..].into()),
        [1] => CachedReply::Malformed,
        _ => return Err(invalid("unknown kind of cached reply")),
    };
    Ok(ReplyRecord { command_hash, cached })
}

pub(crate) fn write_number(out: &mut dyn Write, number: u64) -> io::Result<()> {
    out.write_all(&number.to_le_bytes())
}

pub(crate) fn read_number(source: &mut dyn Read) -> io::Result<u64> {
    Ok(u64::from_le_bytes(read_array(source)?))
}

fn read_array<const LEN: usize>(source: &mut dyn Read) -> io::Result<[u8; LEN]> {
    let mut bytes = [0; LEN];
    source.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn write_bytes(out: &mut dyn Write, bytes: &[u8]) -> io::Result<()> {
    write_number(out, bytes.len() as u64)?;
    out.write_all(bytes)
}

/// Reads a length and that many bytes. Memory grows with the bytes that arrive, not with the
/// announced length.
fn read_bytes(source: &mut dyn Read, max_bytes: usize) -> io::Result<Bytes> {
    let len = read_len(source, max_bytes)?;
    let mut bytes = Vec::with_capacity(len.min(MAX_PREALLOCATION_BYTES));
    source.take(len as u64).read_to_end(&mut bytes)?;
    if bytes.len() < len {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the session table is truncated"));
    }
    Ok(Bytes::from(bytes))
}

fn read_len(source: &mut dyn Read, max_len: usize) -> io::Result<usize> {
    match usize::try_from(read_number(source)?) {
        Ok(len) if len <= max_len => Ok(len),
        _ => Err(invalid("a length in the session table exceeds its limit")),
    }
}

fn invalid(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// The maximum initial capacity of the buffer in `read_bytes`, so that a corrupt length field
/// cannot cause a large allocation.
const MAX_PREALLOCATION_BYTES: usize = 4 << 10;
/// The longest reply, in bytes. A longer one would not fit a frame.
const MAX_REPLY_BYTES: usize = 1 << 30;
