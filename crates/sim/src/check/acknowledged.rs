//! Records the entries that followers have acknowledged to each leader, from the messages on the network. A heartbeat carries the
//! id of the follower's last acknowledged entry. A follower that lacks this entry learns that it runs on an older copy of its
//! disk. The records let the simulator predict such warnings without asking the code under test.

use quorate_raft::message::Message;
use quorate_raft::types::{EntryId, Index, NodeId, Term};

use super::by_node::ByNode;
use super::log_matching::position;
use super::violation::Violation;

/// For each leader, the acknowledgements that it has received from each follower.
#[derive(Debug, Default)]
pub(super) struct Acknowledged(ByNode<ByNode<Heard>>);

/// The acknowledgements that a leader has received from one follower.
#[derive(Debug, Default)]
struct Heard {
    /// The term in which the leader received the acknowledgements.
    term: Term,
    now: Answers,
    /// The follower's acknowledgements at the start of the leader's turn at `turn_us`. The leader may build a heartbeat before it processes the
    /// responses of that turn. So the heartbeats of that turn are checked against this field.
    before: Answers,
    /// The time of the turn in which the leader received the last answer, in microseconds.
    turn_us: u64,
    /// The round of the last heartbeat to the follower, and the entry that this heartbeat must report as acknowledged.
    named: (u64, EntryId),
}

#[derive(Copy, Clone, Debug, Default)]
struct Answers {
    /// The last entry that the follower has acknowledged.
    last: EntryId,
    /// Whether the follower has sent a heartbeat response with a non-zero `seal` field in this term. Only then does the simulator check that
    /// heartbeats carry the id of the follower's last acknowledged entry.
    is_sealed: bool,
}

impl Acknowledged {
    /// Records a follower's response that a leader receives. `log` is the leader's log.
    pub(super) fn on_answer(
        &mut self,
        (leader, now_us): (NodeId, u64),
        (from, term): (NodeId, Term),
        message: &Message,
        log: &[EntryId],
    ) {
        let is_answer = matches!(message, Message::AppendResponse { .. } | Message::HeartbeatResponse { .. });
        if !is_answer {
            return;
        }
        let heard = self.0.of(leader).of(from);
        if term > heard.term {
            *heard = Heard { term, ..Heard::default() };
        }
        if heard.turn_us != now_us {
            (heard.before, heard.turn_us) = (heard.now, now_us);
        }
        if let Message::AppendResponse { matched } = message
            && *matched > Index(0)
            && let Some(id) = log.get(position(*matched))
            && term == heard.term
        {
            heard.now.last = heard.now.last.max(*id);
        }
        if let Message::HeartbeatResponse { rollback_id: loss, mac: seal, .. } = message
            && term == heard.term
        {
            heard.now.is_sealed |= *seal != 0;
            if *loss != 0 {
                // The follower reports lost data, so the leader forgets the follower's acknowledgements. Also clear `before`, the acknowledgements as
                // of the start of this turn, because this turn's heartbeats are checked against them.
                (heard.now.last, heard.before.last) = (EntryId::ZERO, EntryId::ZERO);
            }
        }
    }

    /// Checks that a heartbeat's field `held` is at least the follower's last acknowledged entry. The check is skipped if the
    /// leader has compacted that entry (its index is at most `base`).
    ///
    /// # Errors
    /// When the follower has acknowledged entries after `held`: their loss would go unnoticed.
    pub(super) fn on_heartbeat(
        &mut self,
        (leader, now_us): (NodeId, u64),
        (to, term): (NodeId, Term),
        (round, held): (u64, EntryId),
        base: Index,
    ) -> Result<(), Violation> {
        let heard = self.0.of(leader).of(to);
        let Answers { last, is_sealed } = if heard.turn_us == now_us { heard.before } else { heard.now };
        let last = last.min(heard.now.last);
        let is_named = term == heard.term && is_sealed && last.index > base;
        heard.named = (round, if is_named { last } else { EntryId::ZERO });
        if !is_named || held >= last {
            return Ok(());
        }
        let what = format!("{leader} names {held} to {to}, which has acknowledged {last} in {term}");
        Err(Violation::safety("a heartbeat names the last entry that the follower has acknowledged", what))
    }

    /// A heartbeat tells a follower the last entry that this follower has acknowledged. Returns the expected entry for the heartbeat of `round` to
    /// the follower `to`, or `None` if unknown.
    pub(super) fn named(&self, leader: NodeId, to: NodeId, term: Term, round: u64) -> Option<EntryId> {
        let heard = self.0.get(&leader)?.get(&to)?;
        let (newest, id) = heard.named;
        (heard.term == term && newest == round && id != EntryId::ZERO).then_some(id)
    }
}
