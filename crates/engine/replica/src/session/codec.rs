//! The session table's encoding in snapshots. Numbers are little-endian `u64`s, and keys are
//! encoded as in `keys`. Each length prefix is checked against its limit before anything is allocated.
//!
//! A checkpoint leaves the keys out. They are records in the state machine's storage, one for each
//! chunk, under the principal and the number of the chunk.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::Arc;

use crate::request::PrincipalId;
use crate::session::keys::{ChunkId, Header};
use crate::session::table::{CachedReply, ReplyRecord, Session, SessionLimits, Sessions};
use crate::state_machine::KeyValue;
use crate::wire::command::MAX_KEY_BYTES;

/// Writes the session tables in this order: the counter `uses`, the open sessions, the ids of
/// closed sessions, `Keys::since_ms`, and the request keys of each principal.
/// Unless `with_keys` is set, each principal has only the positions of its oldest keys.
pub(crate) fn write(tables: &Sessions, with_keys: bool, out: &mut dyn Write) -> io::Result<()> {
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
        write_number(out, session.bare.size() as u64)?;
        session.bare.iter().try_for_each(|sequence| write_number(out, *sequence))?;
    }
    write_number(out, tables.closed.values().map(|ids| ids.len() as u64).sum())?;
    for (principal, ids) in &tables.closed {
        for id in ids.iter() {
            out.write_all(&id.to_le_bytes())?;
            write_number(out, principal.0)?;
        }
    }
    write_number(out, tables.keys.since_ms)?;
    write_number(out, tables.keys.shares.len() as u64)?;
    for (principal, share) in &tables.keys.shares {
        write_number(out, principal.0)?;
        write_number(out, share.since_ms)?;
        write_number(out, share.len() as u64)?;
        if with_keys {
            share.encoded().try_for_each(|records| out.write_all(records))?;
        } else {
            share.fronts().into_iter().try_for_each(|front| write_number(out, front))?;
        }
    }
    Ok(())
}

/// The key of the record that holds a chunk.
pub(crate) fn chunk_key((principal, number): ChunkId) -> Vec<u8> {
    [principal.0, number].map(u64::to_be_bytes).concat()
}

/// The number of a chunk, and its contents.
type Chunk = (u64, Vec<u8>);

/// Sorts the records of a checkpoint by principal.
fn group_chunks(records: Vec<KeyValue>) -> io::Result<BTreeMap<PrincipalId, Vec<Chunk>>> {
    let mut chunks = BTreeMap::<_, Vec<_>>::new();
    for (key, chunk) in records {
        let (&[principal, number], []) = key.as_chunks() else {
            return Err(invalid("a record has an unknown key"));
        };
        let principal = PrincipalId(u64::from_be_bytes(principal));
        chunks.entry(principal).or_default().push((u64::from_be_bytes(number), chunk));
    }
    Ok(chunks)
}

/// Reads the tables of sessions and keys in the format of [`write`]. For a checkpoint,
/// `records` has the keys.
pub(crate) fn read(
    limits: SessionLimits,
    source: &mut dyn Read,
    records: Option<Vec<KeyValue>>,
) -> io::Result<Sessions> {
    let mut chunks = records.map(group_chunks).transpose()?;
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
            Arc::make_mut(&mut session.replies).insert(read_number(source)?, read_record(source)?);
        }
        let bare_len = read_len(source, limits.max_session_replies_len - len)?;
        for _ in 0..bare_len {
            session.bare.insert_mut(read_number(source)?);
        }
        let complete = session.len() == len + bare_len;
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
    let mut body = Vec::new();
    tables.keys.since_ms = read_number(source)?;
    for _ in 0..read_len(source, limits.max_principals_len)? {
        let principal = PrincipalId(read_number(source)?);
        if tables.keys.shares.contains_key(&principal) {
            return Err(invalid("a principal is listed twice"));
        }
        tables.keys.share(principal).since_ms = read_number(source)?;
        let len = read_len(source, limits.max_keys_len - tables.keys.len())?;
        if let Some(chunks) = &mut chunks {
            let chunks = chunks.remove(&principal).unwrap_or_default();
            let fronts = [read_number(source)?, read_number(source)?];
            let is_valid = tables.keys.load_chunks(principal, fronts, chunks);
            if !is_valid || tables.keys.share(principal).len() != len {
                return Err(invalid("the stored keys do not match the checkpoint"));
            }
            continue;
        }
        for _ in 0..len {
            let header = Header(read_array(source)?);
            let key_len = header.key_len();
            let reply_len = header.reply_len();
            if key_len > MAX_KEY_BYTES || reply_len > MAX_REPLY_BYTES {
                return Err(invalid("a key or its reply is too long"));
            }
            read_bytes(source, key_len + reply_len, &mut body)?;
            if !tables.keys.push(principal, header.record(&body)) {
                return Err(invalid("a key is out of order"));
            }
        }
    }
    if tables.keys.has_duplicates() {
        return Err(invalid("a key is listed twice"));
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
        CachedReply::Skipped => out.write_all(&[1]),
    }
}

fn read_record(source: &mut dyn Read) -> io::Result<ReplyRecord> {
    let command_hash = read_number(source)?;
    let cached = match read_array(source)? {
        [0] => {
            let len = read_len(source, MAX_REPLY_BYTES)?;
            let mut reply = Vec::new();
            read_bytes(source, len, &mut reply)?;
            CachedReply::Reply(reply.into())
        }
        [1] => CachedReply::Skipped,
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

/// Replaces the contents of `bytes` with the next `len` bytes. Memory grows with the bytes that
/// arrive, not with the announced length.
fn read_bytes(source: &mut dyn Read, len: usize, bytes: &mut Vec<u8>) -> io::Result<()> {
    bytes.clear();
    while bytes.len() < len {
        let start = bytes.len();
        bytes.resize(len.min(start + MAX_PREALLOCATION_BYTES), 0);
        source.read_exact(&mut bytes[start..])?;
    }
    Ok(())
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

/// How far `read_bytes` allocates ahead of the data, so that a corrupt length field cannot
/// cause a large allocation.
const MAX_PREALLOCATION_BYTES: usize = 4 << 10;
/// The longest reply, in bytes. A longer one would not fit in a frame.
const MAX_REPLY_BYTES: usize = 1 << 30;
