//! Probes are reads and writes that the simulator sends directly to nodes during a fault. They
//! probe both sides of a partition that lasts only milliseconds. Normal clients cannot do that:
//! each client runs one operation at a time, and may still be waiting for an earlier response.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_raft::types::Index;
use quorate_replica::request::{CommandEnvelope, RequestId};
use quorate_replica::state_machine::Codec;

use crate::check::Violation;
use crate::node::SimNode;
use crate::workload::combined::Combined;
use crate::workload::ledger::{Append, Appended};
use crate::workload::request::{PROBES, Request, RequestKind, RequestName, Response, ResponseKind};
use crate::world::env::Env;

/// A request that appends `value` to the list of the probes. Requests with the same value share an
/// idempotency key.
pub fn write_request(value: u64) -> Request {
    let builtin = Append { client: PROBES.0, value, command: None };
    let mut body = Vec::new();
    Combined { builtin, user: None }.encode(&mut body);
    let request_id = Some(RequestId::Key(Bytes::from(format!("probes {value}"))));
    let envelope = CommandEnvelope { request_id, body: body.into(), ..CommandEnvelope::default() };
    Request {
        name: RequestName { client: PROBES, operation: value },
        kind: RequestKind::Propose(envelope),
    }
}

/// Sends test reads and writes to the nodes during a fault, and checks the responses.
#[derive(Debug, Default)]
pub(crate) struct Probes {
    /// The number of requests sent so far.
    sent: u64,
    /// The lowest index that each unanswered read must see, by request number. Cleared by `begin`.
    floors: BTreeMap<u64, Index>,
    /// The numbers of the unanswered requests for maintenance.
    maintenance: BTreeSet<u64>,
    /// The number of the last request before the current fault.
    before: u64,
    /// Whether a write sent during the current fault was acknowledged.
    acknowledged: bool,
}

impl Probes {
    /// Forgets the test reads and writes that were sent during earlier faults. Called when the
    /// fault `LeaseAttack` isolates the leader.
    pub(crate) fn begin(&mut self) {
        self.floors.clear();
        self.before = self.sent;
        self.acknowledged = false;
    }

    /// Whether a write sent during the current fault was acknowledged.
    pub(crate) fn is_acknowledged(&self) -> bool {
        self.acknowledged
    }

    /// Asks this node for a linearizable read.
    pub(crate) fn read(&mut self, env: &mut Env, member: &mut SimNode) {
        let floor = env.checks.linearizable.floor();
        let name = self.next_name();
        self.floors.insert(name.operation, floor);
        env.log_client(PROBES, || format!("-> {} read, at {floor} or later", member.node()));
        member.on_request(env, Request { name, kind: RequestKind::Read { list: PROBES.0 } });
    }

    /// Sends a new write request to the node `member`.
    pub(crate) fn write(&mut self, env: &mut Env, member: &mut SimNode) {
        let request = self.next_write();
        env.log_client(PROBES, || {
            format!("-> {} append {}", member.node(), request.name.operation)
        });
        member.on_request(env, request);
    }

    /// Builds a write request with a new value and a new key.
    pub(crate) fn next_write(&mut self) -> Request {
        write_request(self.next_name().operation)
    }

    /// Builds the request for a maintenance entry.
    pub(crate) fn next_maintenance(&mut self, command: CommandEnvelope) -> Request {
        let name = self.next_name();
        self.maintenance.insert(name.operation);
        Request { name, kind: RequestKind::Propose(command) }
    }

    /// Handles the response to a test read or write that the simulator sent during a fault.
    ///
    /// # Errors
    /// If a read returned stale state, which violates linearizability, or if the reply to a write
    /// does not decode.
    pub(crate) fn on_response(
        &mut self,
        env: &mut Env,
        response: Response,
    ) -> Result<(), Violation> {
        let operation = response.request.operation;
        if self.maintenance.remove(&operation) {
            return Ok(());
        }
        match response.kind {
            ResponseKind::Read { saw, .. } => {
                let Some(floor) = self.floors.remove(&operation) else { return Ok(()) };
                env.log_client(PROBES, || format!("<- read of {floor} or later: as of {saw}"));
                env.checks.linearizable.on_read(PROBES, floor, saw)
            }
            ResponseKind::Proposed(Ok(reply)) => {
                let Ok(Combined { builtin: appended, .. }) = Combined::<Appended>::decode(&reply)
                else {
                    let what = format!("the reply to probe write {operation}");
                    return Err(Violation::safety("every reply decodes", what));
                };
                env.log_client(PROBES, || format!("<- append {operation}: {}", appended.entry));
                self.acknowledged |= operation > self.before;
                env.checks.linearizable.on_acknowledged(appended.entry.index);
                Ok(())
            }
            ResponseKind::Proposed(Err(_)) | ResponseKind::Grouped(_) | ResponseKind::Refused => {
                Ok(())
            }
        }
    }

    fn next_name(&mut self) -> RequestName {
        self.sent += 1;
        RequestName { client: PROBES, operation: self.sent }
    }
}
