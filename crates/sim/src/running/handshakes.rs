//! The handshakes of a simulated node. Nodes exchange incarnations and start numbers, and a node learns whether its own start is outdated.

use quorate_core::types::{NodeId, StartId};
use quorate_log::LogError;
use quorate_replica::input::Input;

use super::Running;
use crate::event::Event;
use crate::scene::Scene;

impl Running {
    /// The incarnation of the node's data folder.
    pub(crate) fn incarnation(&self) -> u128 {
        self.identity.incarnation()
    }

    /// The id of the node's current start, as peers see it.
    pub(crate) fn start_id(&self) -> StartId {
        self.identity.start()
    }

    /// Whether this node has recorded an incarnation for `peer`.
    pub(crate) fn knows(&self, peer: NodeId) -> bool {
        self.identity.known_incarnation(peer).is_some()
    }

    /// Checks that the incarnation of `peer` matches the recorded incarnation, as a handshake would. The first incarnation seen is recorded.
    pub(crate) fn welcomes(&mut self, peer: NodeId, incarnation: u128) -> Result<(), LogError> {
        match self.identity.known_incarnation(peer) {
            // Do not check the peer's start number here: a valid message may arrive after its sender has restarted. Only handshakes check it.
            Some(known) if known == incarnation => Ok(()),
            Some(_) | None => self.identity.remember(peer, incarnation, StartId { number: 0, value: 0 }),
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
        match other.identity.remember(node, self.identity.incarnation(), start) {
            Ok(()) => {}
            Err(LogError::OlderStart { known, .. }) => {
                scene.count("older start refused");
                scene.mark(node, || {
                    format!("is refused by {peer} as start {}: it knows start {}", start.number, known.number)
                });
                self.take(scene, Input::OlderStart { peer, known: known.number });
                return false;
            }
            Err(_) => return false,
        }
        let welcome = self.identity.remember(peer, other.identity.incarnation(), other.identity.start());
        if welcome.is_ok() {
            scene.line(node, || format!("is accepted by {peer} as start {}", start.number));
            self.take(scene, Input::Linked { peer, start: start.number });
        }
        welcome.is_ok()
    }
}
