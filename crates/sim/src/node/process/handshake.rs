//! The handshakes of a simulated node. Nodes exchange incarnations and start numbers, and a node learns whether its own start is outdated.

use quorate_raft::bootstrap::ClusterRecord;
use quorate_raft::types::StartId;
use quorate_replica::input::Input;
use quorate_wal::{LogError, PeerIdentity};

use super::Running;
use crate::world::env::Scene;
use crate::world::event::Event;

impl Running {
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
    pub(super) fn connect(&self, scene: &mut Scene) {
        for to in scene.nodes.clone().into_iter().filter(|to| *to != self.life.node) {
            let delay = scene.delays.between(100, 2_000);
            scene.after(delay, Event::Handshake { from: self.life, to });
        }
    }

    /// Performs the handshake with `other`. Returns false if the handshake must be retried.
    pub(crate) fn connects_to(&mut self, scene: &mut Scene, other: &mut Running) -> bool {
        let (node, peer, start) = (self.life.node, other.life.node, self.identity.start());
        match other.identity.admit(node, self.claim(), false) {
            Ok(()) => {}
            Err(LogError::StaleStart { known, .. }) => {
                scene.count("older start refused");
                scene.mark(node, || {
                    format!("is refused by {peer} as start {}: it knows start {}", start.number, known.number)
                });
                self.take(scene, Input::StaleStart { peer, known: known.number });
                return false;
            }
            Err(LogError::IncarnationMismatch { .. }) => {
                // The peer dials this node too, and finds the new incarnation at its address. Then the next attempt succeeds.
                if other.identity.admit(node, self.claim(), true).is_ok() {
                    scene.count("wiped node accepted by a peer");
                }
                return false;
            }
            Err(_) => return false,
        }
        let welcome = self.identity.admit(peer, other.claim(), true);
        if welcome.is_ok() {
            scene.line(node, || format!("is accepted by {peer} as start {}", start.number));
            self.take(scene, Input::Connected { peer, start: start.number });
        }
        welcome.is_ok()
    }
}
