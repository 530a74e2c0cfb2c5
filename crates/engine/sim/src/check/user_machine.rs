//! Checks that a user's state machine is deterministic. Nodes are compared with each other at equal
//! indexes, with the replies that clients received, and with fresh state machines that replay the
//! whole log.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_raft::types::{Index, NodeId};
use quorate_replica::serde_state;

use super::upgrade::UpgradeCheck;
use super::violation::Violation;
use crate::node::rollout::Stage;
use crate::rng::Rng;
use crate::workload::user_machine::{ApplyRecord, MAX_STATE_SHOWN_BYTES, UserFactory, UserMachine};
use crate::world::env::Env;

/// The recorded replies and states of the user's state machine in one run.
#[derive(Debug)]
pub(crate) struct UserMachineCheck {
    factory: UserFactory,
    /// For each index: who has applied it first, with the reply and the state.
    first: BTreeMap<Index, (String, ApplyRecord)>,
    /// The random generator that decides after which commands the final check restores a state
    /// machine from its snapshot.
    restores: Rng,
    /// Set if the nodes start with an older release than `factory`.
    upgrade: Option<Box<UpgradeCheck>>,
}

impl UserMachineCheck {
    /// Creates the determinism check for a user's state machine. No replies or states are recorded
    /// yet.
    pub(crate) fn new(factory: UserFactory, seed: u64) -> UserMachineCheck {
        UserMachineCheck {
            upgrade: factory
                .previous
                .as_ref()
                .map(|old| Box::new(UpgradeCheck::new(old, &factory, seed))),
            factory,
            first: BTreeMap::new(),
            restores: Rng::stream(seed, "restored guests"),
        }
    }

    /// The release that a node runs at `stage`.
    pub(crate) fn factory(&self, stage: Option<Stage>) -> &UserFactory {
        let previous = self.factory.previous.as_deref();
        previous.filter(|_| stage.is_some_and(Stage::runs_old_release)).unwrap_or(&self.factory)
    }

    /// Generates a client's command. A release with a new feature level proposes its own commands
    /// only once the cluster has reached that level. `level` is the simulated one that the client has
    /// seen.
    pub(crate) fn next_command(&self, env: &Env, rng: &mut Rng, level: u16) -> Option<Bytes> {
        let stage = self.upgrade.as_ref().and_then(|upgrade| {
            if upgrade.raises_level {
                return Some(if upgrade.is_final { Stage::Final } else { Stage::Before });
            }
            Stage::of(env, *rng.pick(&env.voters)?)
        });
        let command = (self.factory(stage).command)(rng);
        let is_early = stage.is_none() && level == 1 && (self.factory.needs_last_level)(&command);
        (!is_early).then_some(command)
    }

    pub(crate) fn take_notices(&mut self) -> Vec<&'static str> {
        self.upgrade.iter_mut().flat_map(|upgrade| upgrade.notices.drain(..)).collect()
    }

    /// Records the result that all nodes must have.
    pub(super) fn expect(&mut self, who: &str, record: ApplyRecord) {
        self.first.insert(record.context.entry.index, (who.to_owned(), record));
    }

    /// Compares a node's result for a command with the result of the first node that applied the
    /// command.
    ///
    /// # Errors
    /// When the reply or the state differs from that of another node, or the state machine broke a
    /// rule such as its invariant.
    pub(crate) fn on_record(
        &mut self,
        node: NodeId,
        stage: Option<Stage>,
        record: &ApplyRecord,
    ) -> Result<(), Violation> {
        let index = record.context.entry.index;
        if let Some(upgrade) = self.upgrade.as_mut().filter(|_| !self.first.contains_key(&index)) {
            let new = upgrade.apply(record);
            let new = new.map_err(|failed| self.violation(failed.rule, record, &failed.what))?;
            self.expect("the new release", new);
        }
        if let Some(upgrade) = &mut self.upgrade
            && stage.is_some_and(Stage::runs_old_release)
        {
            return upgrade.old_nodes.on_record(node, None, record);
        }
        let node = node.to_string();
        match self.first.get(&index) {
            Some((first, known)) => {
                assert!(known.command == record.command, "one index holds one command");
                let rules = ["every node gives the same reply", "every node has the same state"];
                let earlier = if *first == node { " before a restart" } else { "" };
                self.compare(rules, (&format!("{first}{earlier}"), known), (&node, record))?;
                if known.state_hash.is_none() && record.state_hash.is_some() {
                    self.expect(&node, record.clone());
                }
            }
            None => self.expect(&node, record.clone()),
        }
        match &record.broken {
            Some(broken) => {
                Err(self.violation(broken.rule, record, &format!("on {node}: {}", broken.what)))
            }
            None => Ok(()),
        }
    }

    /// Checks the reply that a client received for the command at `index`.
    ///
    /// # Errors
    /// When the client's reply differs from the reply that the nodes computed.
    pub(crate) fn on_acknowledged(
        &self,
        client: &str,
        index: Index,
        reply: &Bytes,
    ) -> Result<(), Violation> {
        let (node, record) = self.first.get(&index).expect("an acknowledged command was applied");
        let old = self.upgrade.as_ref().and_then(|upgrade| upgrade.old_nodes.first.get(&index));
        let matches = |record: &ApplyRecord| record.reply.as_ref() == Some(reply);
        if matches(record) || old.is_some_and(|(_, record)| matches(record)) {
            return Ok(());
        }
        let replied = self.reply(record.reply.as_ref());
        let received = self.reply(Some(reply));
        let what = format!("{client} received {received}, but {node} replied {replied}");
        Err(self.violation("the client receives the reply that the nodes computed", record, &what))
    }

    /// Replays the whole log on two new state machines. The first runs without interruption. At
    /// random points, the second takes a snapshot and restores itself from that snapshot.
    ///
    /// # Errors
    /// When a reply or the state in a replay differs from that of the nodes.
    pub(crate) fn check_final(&mut self) -> Result<(), Violation> {
        let mut restores = self.restores.clone();
        let mut alone = UserMachine::new(self.factory.clone(), "the log replay".into());
        let mut restored = UserMachine::new(self.factory.clone(), "a restored machine".into());
        let mut restored_at = Index(0);
        for (place, (node, record)) in self.first.values().enumerate() {
            let index = record.context.entry.index;
            for user in [&mut alone, &mut restored] {
                user.apply(&record.context, record.command.as_ref());
            }
            let again = |user: &UserMachine| user.records_from(place).first().cloned();
            let expect = "every applied command is recorded";
            let again = [again(&alone).expect(expect), again(&restored).expect(expect)];
            // Some checks of a database run only here.
            if let Some(broken) = &again[0].broken {
                return Err(self.violation(broken.rule, record, &broken.what));
            }
            let rules = [
                "replaying the log gives the same replies",
                "replaying the log gives the same state",
            ];
            self.compare(rules, (node, record), ("a replay of the log", &again[0]))?;
            let rules = ["a restored state machine behaves like the original"; 2];
            let who = format!("a machine restored after index {restored_at}");
            self.compare(rules, ("the original", &again[0]), (&who, &again[1]))?;
            if restores.chance(RESTORES_PER_MILLE) {
                restored_at = index;
                let snapshot = restored.snapshot().cloned();
                restored.restore(snapshot).map_err(|error| {
                    let what = format!("the state machine rejects its own snapshot: {error}");
                    self.violation("a snapshot can be restored", record, &what)
                })?;
                if restored.wake_at_ms != record.wake_at_ms {
                    let what = format!(
                        "`wake_at_ms` is {:?}, and {:?} after `restore`",
                        record.wake_at_ms, restored.wake_at_ms
                    );
                    return Err(self.violation("a snapshot keeps the timers", record, &what));
                }
            }
        }
        Ok(())
    }

    /// A line of the trace about one command.
    pub(crate) fn describe(&self, record: &ApplyRecord) -> String {
        let command = self.factory.show(record.command.as_ref());
        let reply = self.reply(record.reply.as_ref());
        format!("{} {command} -> {reply}", record.context.entry)
    }

    /// Compares two results of one command. Reports `rules[0]` if the replies differ, and
    /// `rules[1]` if the states differ.
    fn compare(
        &self,
        rules: [&'static str; 2],
        first: (&str, &ApplyRecord),
        second: (&str, &ApplyRecord),
    ) -> Result<(), Violation> {
        let (who, one) = first;
        let (other, two) = second;
        if one.reply != two.reply {
            let one_reply = self.reply(one.reply.as_ref());
            let two_reply = self.reply(two.reply.as_ref());
            let what = format!("{who} replied {one_reply}, {other} replied {two_reply}");
            return Err(self.violation(rules[0], one, &what));
        }
        if one.wake_at_ms != two.wake_at_ms {
            let what = format!(
                "`wake_at_ms` of {who} is {:?}, that of {other} {:?}",
                one.wake_at_ms, two.wake_at_ms
            );
            return Err(self.violation(rules[1], one, &what));
        }
        if one.state_hash.zip(two.state_hash).is_some_and(|(one, two)| one != two) {
            let reply = self.reply(one.reply.as_ref());
            let one_state = state(&one.state_shown);
            let two_state = state(&two.state_shown);
            let what = format!(
                "both replied {reply}, but\n  {who} then had {one_state}\n  {other} then had {two_state}"
            );
            return Err(self.violation(rules[1], one, &what));
        }
        if one.digest != two.digest {
            let what = format!(
                "the digest of {who} is {:?}, that of {other} {:?}",
                one.digest, two.digest
            );
            return Err(self.violation(rules[1], one, &what));
        }
        Ok(())
    }

    fn reply(&self, reply: Option<&Bytes>) -> String {
        reply.map_or_else(|| "nothing".to_owned(), self.factory.show_reply)
    }

    /// Builds the report for a violation of `rule`. The report shows the command that caused the
    /// violation and the last commands before it.
    fn violation(&self, rule: &'static str, record: &ApplyRecord, what: &str) -> Violation {
        let command = self.factory.show(record.command.as_ref());
        let mut text = format!("at {}, {command}: {what}", record.context.entry);
        let before = self.first.range(..record.context.entry.index).rev().take(BEFORE_SHOWN);
        let before: Vec<_> = before.map(|(_, (_, record))| self.describe(record)).collect();
        if !before.is_empty() {
            text.push_str("\n  preceding commands:");
        }
        for line in before.iter().rev() {
            text.push_str(&format!("\n    {line}"));
        }
        Violation::safety(rule, text)
    }
}

/// Formats the first bytes of a state for a message. Binary data is escaped.
pub(super) fn state(bytes: &[u8]) -> String {
    let bytes = &bytes[..bytes.len().min(MAX_STATE_SHOWN_BYTES)];
    let shown = match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains(char::is_control) => text.to_owned(),
        Ok(_) | Err(_) => {
            serde_state::describe(bytes).unwrap_or_else(|| bytes.escape_ascii().to_string())
        }
    };
    if bytes.len() < MAX_STATE_SHOWN_BYTES { shown } else { shown + " …" }
}

/// The probability, in thousandths, that the final check restores a state machine from its snapshot
/// after a command.
const RESTORES_PER_MILLE: u64 = 100;

/// A failure report shows the failing command and up to this many commands before it.
const BEFORE_SHOWN: usize = 6;
