//! The handshakes of a simulated node. Nodes exchange incarnations and start numbers, and a node
//! learns whether its own start is outdated.

use quorate_raft::bootstrap::ClusterRecord;
use quorate_raft::types::StartId;
use quorate_replica::input::Input;
use quorate_wal::{LogError, PeerIdentity};

use super::Process;
use crate::world::env::Env;
use crate::world::event::Event;

impl Process {
    /// The cluster of the node.
    pub(crate) fn cluster(&self) -> &ClusterRecord {
        self.identity.cluster()
    }

    /// The id of the node's current start, as peers see it.
    pub(crate) fn start_id(&self) -> StartId {
        self.identity.start()
    }

    fn claim(&self) -> PeerIdentity {
        PeerIdentity {
            incarnation: self.identity.incarnation(),
            start: self.identity.start(),
            rolled_back: self.raft().is_rolled_back(),
        }
    }

    /// A node that has started connects to all others.
    pub(super) fn connect(&self, env: &mut Env) {
        for to in env.nodes.clone().into_iter().filter(|to| *to != self.pid.node) {
            let delay = env.delays.between(100, 2_000);
            env.after(delay, Event::Handshake { from: self.pid, to });
        }
    }

    /// Performs the handshake with `other`. Returns false if the handshake must be retried.
    pub(crate) fn connects_to(&mut self, env: &mut Env, other: &mut Process) -> bool {
        let node = self.pid.node;
        let peer = other.pid.node;
        let start = self.identity.start();
        if self.cluster().baseline != other.cluster().baseline {
            return false;
        }
        match other.identity.admit_inbound(node, self.claim()) {
            Ok(()) => {}
            Err(LogError::StaleStart { known, .. }) => {
                env.count("stale start rejected");
                env.log_node(node, || {
                    format!(
                        "is refused by {peer} as start {}: it knows start {}",
                        start.number, known.number
                    )
                });
                self.enqueue(env, Input::StaleStart { peer, known: known.number });
                return false;
            }
            Err(LogError::IncarnationMismatch { .. }) => {
                // The peer dials this node too, and finds the new incarnation at its address. Then
                // the next attempt succeeds.
                if other.identity.admit_outbound(node, self.claim()).is_ok() {
                    env.count("wiped node accepted by a peer");
                }
                return false;
            }
            Err(_) => return false,
        }
        let welcome = self.identity.admit_outbound(peer, other.claim());
        if welcome.is_ok() {
            env.log(node, || format!("is accepted by {peer} as start {}", start.number));
            self.enqueue(env, Input::Connected { peer, start: start.number });
        }
        welcome.is_ok()
    }
}
