//! Request ids for a client that writes a lot: "The rules for sessions" in `clients/README.md`.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use quorate_api::header::SessionRequest;
use quorate_api::problem::{Problem, ProblemCode};

use crate::Client;
use crate::http::lock;
use crate::operations::draft::random_id;

/// A client uses a session while it makes at least this many writes a second.
const MIN_WRITES: u64 = 2_000;
/// The cluster evicts the replies of a session that has twice as many unacknowledged writes.
const MAX_UNACKNOWLEDGED: u64 = 131_072;
/// How long a write may wait for a new session.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Sessions {
    session: Option<Arc<Mutex<Session>>>,
    /// On the wall clock, which also shows that a suspended process has been idle.
    second: u64,
    writes: u64,
}

#[derive(Debug, Default)]
struct Session {
    id: u128,
    is_evicted: bool,
    last: u64,
    acknowledged: u64,
    /// The writes after `acknowledged` that have ended.
    ended: HashSet<u64>,
}

/// The number of one write in a session. Drop it when the write is never sent again.
#[derive(Debug)]
pub(crate) struct Numbered {
    session: Arc<Mutex<Session>>,
    pub(crate) request: SessionRequest,
}

impl Sessions {
    /// Counts a write at the Unix time `second`, and numbers it if there is a session.
    fn next(&mut self, second: u64) -> Option<Numbered> {
        if second != self.second {
            let is_busy = second == self.second + 1 && self.writes >= MIN_WRITES;
            *self =
                Sessions { session: self.session.take().filter(|_| is_busy), second, writes: 0 };
        }
        self.writes += 1;
        let shared = self.session.as_ref()?;
        let mut session = lock(shared);
        if session.is_evicted || session.last - session.acknowledged >= MAX_UNACKNOWLEDGED {
            return None;
        }
        session.last += 1;
        let Session { id, last, acknowledged, .. } = *session;
        let request = SessionRequest { session: id, sequence: last, acknowledged };
        Some(Numbered { session: Arc::clone(shared), request })
    }
}

impl Numbered {
    /// Notes the error of the write.
    pub(crate) fn on_problem(&self, problem: &Problem) {
        lock(&self.session).is_evicted |= problem.code == ProblemCode::SessionUnknown;
    }
}

impl Drop for Numbered {
    fn drop(&mut self) {
        let Session { ended, acknowledged, .. } = &mut *lock(&self.session);
        ended.insert(self.request.sequence);
        while ended.remove(&(*acknowledged + 1)) {
            *acknowledged += 1;
        }
    }
}

impl Client {
    /// Numbers a write, or returns `None` if it should have a random key.
    pub(crate) async fn number_write(&self) -> Option<Numbered> {
        let sessions = &self.sharing().sessions;
        {
            let mut sessions = lock(sessions);
            let numbered = sessions.next(SystemTime::UNIX_EPOCH.elapsed().ok()?.as_secs());
            if numbered.is_some() || sessions.writes != MIN_WRITES {
                return numbered;
            }
        }
        // After an error, the writes keep their keys, and the client retries in a second.
        let id = random_id();
        Box::pin(self.with_timeout(OPEN_TIMEOUT).open_session(id)).await.ok()?;
        lock(sessions).session = Some(Arc::new(Mutex::new(Session { id, ..Session::default() })));
        None
    }
}
