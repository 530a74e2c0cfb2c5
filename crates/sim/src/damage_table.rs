//! The table of "Protocol-Aware Recovery" (FAST 2018): three nodes hold the same four entries, and of the twelve copies each is
//! damaged or not. In all 4,096 patterns the real core, log, replica and applier run on simulated disks. If each entry has an intact
//! copy, the cluster must recover. Otherwise no node may lead or truncate its log until a copy is restored.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_raft::types::{EntryId, NodeId};
use quorate_replica::request::{CommandEnvelope, RequestId};
use quorate_replica::state_machine::Codec;

use crate::check::Violation;
use crate::disk::SimDisk;
use crate::event::Event;
use crate::host::Carried;
use crate::ledger::Append;
use crate::member::{Frame, Member, Store, WALL_START_MS, bootstrap};
use crate::network::{Network, NetworkOptions};
use crate::profile::{Faults, Limits, Profile, SECOND_US};
use crate::request::{ClientId, Request, RequestKind, RequestName, Response, ResponseKind};
use crate::rng::Rng;
use crate::rot::Rot;
use crate::scene::Scene;
use crate::trace::{Trace, TraceMode};

/// The number of damage patterns. Three nodes each store four entries, and each of these twelve copies is either damaged or intact.
pub const PATTERNS: u16 = 1 << (NODES * ENTRIES);

/// The results of all damage patterns with the same number of damaged copies.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub struct Row {
    /// The number of disk damage patterns from which the cluster recovered without help: every node applied the whole log correctly, and a new
    /// proposal was committed.
    pub recovered: u32,
    /// The number of disk damage patterns that made the cluster unavailable until one node's files were restored. Until then, no node became leader
    /// or truncated its log.
    pub unavailable: u32,
}

/// Runs the given damage patterns. Three nodes each store four log entries, so a pattern damages 0 to 12 stored entries. Returns one row for each of
/// these counts.
///
/// # Errors
/// When the cluster does not recover from recoverable damage, elects a leader despite unrecoverable damage, or breaks another rule.
pub fn run(patterns: impl IntoIterator<Item = u16>) -> Result<[Row; 13], Violation> {
    let origin = Origin::make()?;
    let mut rows = [Row::default(); 13];
    for pattern in patterns {
        let row = &mut rows[pattern.count_ones() as usize];
        if origin.try_pattern(pattern)? {
            row.recovered += 1;
        } else {
            row.unavailable += 1;
        }
    }
    Ok(rows)
}

/// The undamaged state from which each disk damage test starts: three disks with the same log, and the ids of the entries that a test may damage.
struct Origin {
    disks: Vec<SimDisk>,
    entries: Vec<EntryId>,
}

impl Origin {
    fn make() -> Result<Origin, Violation> {
        let disks: Vec<SimDisk> = (1..=NODES).map(|node| SimDisk::new(Rng::new(node))).collect();
        let mut trial = Trial::start(0, &disks)?;
        for value in 1..=ENTRIES {
            if !trial.serves(value, 60 * SECOND_US)? {
                return Err(Violation::liveness("a sound cluster serves", trial.describe()));
            }
        }
        let last = trial.member(1).status().expect("it runs").last;
        let entries: Vec<EntryId> = (last.index.0 + 1 - ENTRIES..=last.index.0)
            .map(|index| EntryId::new(last.term.0, index))
            .collect();
        for member in trial.members.values_mut() {
            member.crash(&mut trial.scene, false);
        }
        for disk in &disks {
            disk.crash_keeping_all();
        }
        Ok(Origin { disks, entries })
    }

    /// Runs a cluster with one damage pattern. Returns true if it recovered by itself, and false if a node's files had to be restored first.
    fn try_pattern(&self, pattern: u16) -> Result<bool, Violation> {
        let seed = u64::from(pattern) + 1;
        let mut rng = Rng::new(seed);
        let disks: Vec<SimDisk> = self.disks.iter().map(|disk| disk.fork(Rng::new(rng.next_u64()))).collect();
        let is_lost = |node: u64, entry: u64| pattern >> (node * ENTRIES + entry) & 1 == 1;
        for (node, disk) in (0..).zip(&disks) {
            for (entry, id) in (0..).zip(&self.entries).filter(|(entry, _)| is_lost(node, *entry)) {
                let struck = Rot::Bit.strike(disk, *id, &mut rng);
                assert!(struck.is_some(), "each disk holds entry {entry} of the four");
            }
        }
        let mut trial = Trial::start(seed, &disks)?;
        let has_copies = (0..ENTRIES).all(|entry| (0..NODES).any(|node| !is_lost(node, entry)));
        if has_copies {
            return match trial.serves(ENTRIES + 1, 60 * SECOND_US)? {
                true => Ok(true),
                false => Err(trial.broken("what a peer still has comes back", pattern)),
            };
        }
        let last = *self.entries.last().expect("there are four");
        trial.advance(10 * SECOND_US, |_| false)?;
        let keeps = |member: &Member| member.status().is_some_and(|status| status.last == last);
        if trial.scene.checks.leaders() > 0 || !trial.members.values().all(keeps) {
            return Err(trial.broken("what nobody has any more is never guessed", pattern));
        }
        self.put_back(&mut trial, NodeId::new(1 + rng.below(NODES)))?;
        match trial.serves(ENTRIES + 1, 60 * SECOND_US)? {
            true => Ok(false),
            false => Err(trial.broken("a copy that is put back ends the unavailability", pattern)),
        }
    }

    /// A node gets the files back that it had before the damage.
    fn put_back(&self, trial: &mut Trial, node: NodeId) -> Result<(), Violation> {
        let place = usize::try_from(node.get() - 1).expect("nodes are few");
        let member = trial.members.get_mut(&node).expect("there are three nodes");
        member.crash(&mut trial.scene, false);
        for name in self.disks[place].names() {
            member.disk().plant(&name, &self.disks[place].contents(&name).unwrap_or_default());
        }
        member.start(&mut trial.scene)
    }
}

/// Three nodes without clients and without faults.
struct Trial {
    scene: Scene,
    members: BTreeMap<NodeId, Member>,
    /// The values whose proposals were answered.
    answered: BTreeSet<u64>,
}

impl Trial {
    fn start(seed: u64, disks: &[SimDisk]) -> Result<Trial, Violation> {
        let profile = Profile {
            nodes: NODES,
            clients: 0,
            limits: Limits::ordinary(),
            faults: Faults::default(),
            ..Profile::draw(seed)
        };
        let network = Network::new(NetworkOptions::healthy(), Rng::stream(seed, "network"));
        let mut scene = Scene::new(seed, profile, network, Trace::new(TraceMode::Off));
        scene.end_faults();
        let mut members: BTreeMap<NodeId, Member> = (1..)
            .map(NodeId::new)
            .zip(disks)
            .map(|(node, disk)| (node, Member::new(node, disk.clone(), 1000)))
            .collect();
        for member in members.values_mut() {
            member.note_damage(Store::Repairing);
            // Each pattern runs later than the cluster that wrote the disks, which has seed 0.
            member.set_wall(WALL_START_MS + seed.min(1) * 3_600_000);
            member.start(&mut scene)?;
        }
        Ok(Trial { scene, members, answered: BTreeSet::new() })
    }

    fn member(&self, node: u64) -> &Member {
        &self.members[&NodeId::new(node)]
    }

    /// Proposes `value` to the leader, with retries. Returns true if it was answered in time and all nodes have applied the values 1 to `value`.
    fn serves(&mut self, value: u64, within_us: u64) -> Result<bool, Violation> {
        let until_us = self.scene.now_us + within_us;
        let wanted: Vec<u64> = (1..=value).collect();
        let holds = |member: &Member| member.state().is_some_and(|state| state.list(CLIENT) == wanted);
        while self.scene.now_us < until_us {
            if !self.answered.contains(&value) {
                self.propose(value);
            }
            let done = |trial: &Trial| trial.answered.contains(&value) && trial.members.values().all(holds);
            if self.advance(PROPOSE_AGAIN_US, done)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn propose(&mut self, value: u64) {
        let own = Append { client: CLIENT, value, command: None };
        let mut body = Vec::new();
        Carried { own, guest: None }.encode(&mut body);
        let request_id = Some(RequestId::Key(Bytes::from(format!("value {value}"))));
        let command = CommandEnvelope { request_id, body: body.into(), ..CommandEnvelope::default() };
        let name = RequestName { client: ClientId(CLIENT), operation: value };
        let request = Request { name, kind: RequestKind::Propose(command) };
        let leader = self.members.values_mut().find(|member| member.leads());
        if let Some(leader) = leader {
            leader.on_request(&mut self.scene, request);
        }
    }

    /// Runs events for `for_us` microseconds, or until `done` holds. Returns whether `done` holds.
    fn advance(&mut self, for_us: u64, done: impl Fn(&Trial) -> bool) -> Result<bool, Violation> {
        let until_us = self.scene.now_us + for_us;
        while let Some(event) = self.scene.take_before(until_us) {
            let answered = matches!(event, Event::Response(_));
            self.happen(event)?;
            if answered && done(self) {
                return Ok(true);
            }
        }
        self.scene.now_us = until_us;
        Ok(done(self))
    }

    fn happen(&mut self, event: Event) -> Result<(), Violation> {
        let scene = &mut self.scene;
        let members = &mut self.members;
        match event {
            Event::Tick(life) => of(members, life.node).on_tick(scene, life),
            Event::Work(life, work) => of(members, life.node).on_work(scene, life, work)?,
            Event::Arrive { from, to, kind, body, cluster, .. } => {
                of(members, to).on_message(scene, Frame { from: from.node, kind, body, cluster })?;
            }
            Event::Response(Response { request, kind: ResponseKind::Proposed(Ok(_)) }) => {
                self.answered.insert(request.operation);
            }
            Event::Bootstrap(step) => bootstrap::step(scene, members, *step)?,
            Event::Restart(node) => of(members, node).start(scene)?,
            Event::Response(_)
            | Event::Request { .. }
            | Event::Wake { .. }
            | Event::Fault
            | Event::Handshake { .. }
            | Event::PutBack(_)
            | Event::StartCopy(_)
            | Event::Isolate(_)
            | Event::WakeOlderCopy { .. }
            | Event::Flap(_)
            | Event::Overthrow { .. }
            | Event::MendDisk(_)
            | Event::HandOver
            | Event::Ambush
            | Event::Reconnect { .. }
            | Event::Heal => {}
        }
        Ok(())
    }

    fn describe(&self) -> String {
        self.members.values().map(Member::status_line).collect::<Vec<_>>().join("; ")
    }

    fn broken(&self, rule: &'static str, pattern: u16) -> Violation {
        Violation::liveness(rule, format!("pattern {pattern:012b}: {}", self.describe()))
    }
}

fn of(members: &mut BTreeMap<NodeId, Member>, node: NodeId) -> &mut Member {
    members.get_mut(&node).expect("events name the three nodes")
}

const NODES: u64 = 3;
const ENTRIES: u64 = 4;
/// The client id in all proposed commands.
const CLIENT: u32 = 1;
const PROPOSE_AGAIN_US: u64 = SECOND_US / 4;
