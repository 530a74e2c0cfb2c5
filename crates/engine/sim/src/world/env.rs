//! The shared parts of a run: virtual time, the queue of future events, the network, the checks and
//! the trace.

use std::collections::BTreeMap;

use quorate_raft::types::{ClusterId, NodeId};

use crate::check::user_machine::UserMachineCheck;
use crate::check::{Checks, Violation};
use crate::faults::full_stop::FullStop;
use crate::faults::wipes::Wipes;
use crate::node::connections::Duplicates;
use crate::rng::{HASH_START, Rng, hash_word};
use crate::runner::profile::Profile;
use crate::workload::extension::Extension;
use crate::workload::recorder::Recorder;
use crate::workload::request::ClientId;
use crate::world::event::Event;
use crate::world::network::{Network, NetworkOptions};
use crate::world::queue::{Queue, Scheduled};
use crate::world::trace::Trace;

/// The state that all parts of a run share.
#[derive(Debug)]
pub struct Env {
    /// Virtual time in microseconds.
    pub now_us: u64,
    /// The settings of the run.
    pub profile: Profile,
    /// The initial voters, in order.
    pub voters: Vec<NodeId>,
    /// All nodes that there are, in order: present, former and future members.
    pub nodes: Vec<NodeId>,
    /// The member in whose name an attacker forges messages; `None` before the first attack.
    pub impersonated: Option<NodeId>,
    /// Whether a membership change has been requested. From then on the simulator damages no disk,
    /// because too many voters of the new membership might be affected.
    pub members_change: bool,
    /// The initial member through which the operator initializes the cluster.
    pub(crate) init_node: NodeId,
    /// When the operator first asks for that, in microseconds. Until then, no cluster may form.
    pub(crate) init_at_us: u64,
    /// The newest cluster that the initial members have formed; `None` before the bootstrap.
    pub(crate) cluster: Option<ClusterId>,
    /// Whether a new cluster has replaced one that had a history, because all nodes lost their
    /// disks. That ends the run.
    pub(crate) is_replaced: bool,
    pub(crate) wipes: Wipes,
    /// Set if the run has a full-stop upgrade.
    pub(crate) full_stop: Option<FullStop>,
    /// The simulated network between the nodes.
    pub network: Network,
    /// The nodes that run twice: one process on the original disk, and a second process on a copy.
    pub(crate) duplicates: Duplicates,
    /// The safety and liveness checks, with their history.
    pub checks: Checks,
    /// The recorded replies and states of the user's state machine, if the run has one.
    pub(crate) user_check: Option<UserMachineCheck>,
    /// The additional workload, if the run has one.
    pub(crate) extension: Option<Box<dyn Extension>>,
    /// The history of the clients' calls and responses.
    pub recorder: Recorder,
    /// The text trace of the run.
    pub trace: Trace,
    /// The random generator for the delays of turns, disks and appliers.
    pub delays: Rng,
    /// The event counters of the run, by name.
    pub counters: BTreeMap<&'static str, u64>,
    /// Until when a node's disk is slow.
    pub slow_disks: BTreeMap<NodeId, u64>,
    /// Until when a node's applier is slow, in microseconds.
    pub(crate) slow_appliers: BTreeMap<NodeId, u64>,
    /// A running hash of the times and the order of all events so far.
    pub order: u64,
    faulty: bool,
    queue: Queue,
    /// The scheduled events. The queue holds only positions in this list, so it never moves the
    /// large events themselves.
    events: Vec<Option<Waiting>>,
    /// The unused positions in `events`.
    free: Vec<u32>,
    tie: Rng,
    scheduled_len: u64,
}

/// A scheduled event with its sequence number.
#[derive(Debug)]
struct Waiting {
    number: u64,
    event: Event,
}

impl Env {
    /// The shared state at the start of a run: time 0 and no events.
    pub fn new(seed: u64, profile: Profile, network: Network, trace: Trace) -> Env {
        let voters: Vec<NodeId> = (1..=profile.nodes).map(NodeId::new).collect();
        Env {
            now_us: 0,
            duplicates: Duplicates::default(),
            checks: Checks::default(),
            user_check: None,
            extension: None,
            recorder: Recorder::default(),
            nodes: voters.clone(),
            impersonated: None,
            members_change: false,
            init_node: NodeId::new(1 + seed % profile.nodes),
            init_at_us: Rng::stream(seed, "init").below(30_000),
            cluster: None,
            is_replaced: false,
            wipes: Wipes::draw(seed, &profile),
            full_stop: None,
            voters,
            profile,
            network,
            trace,
            delays: Rng::stream(seed, "delays"),
            counters: BTreeMap::new(),
            slow_disks: BTreeMap::new(),
            slow_appliers: BTreeMap::new(),
            order: HASH_START,
            faulty: true,
            queue: Queue::new(),
            events: Vec::new(),
            free: Vec::new(),
            tie: Rng::stream(seed, "schedule"),
            scheduled_len: 0,
        }
    }

    /// The nodes to which clients send requests. Normally all nodes; after the fault phase of a run
    /// with membership changes, only the current members. A removed node may not know of its
    /// removal, so an operator takes it off the clients' list.
    pub fn client_targets(&self) -> Vec<NodeId> {
        let members: Vec<NodeId> = if self.members_change && self.now_us >= self.profile.faulty_us {
            self.checks.members().into_iter().collect()
        } else {
            Vec::new()
        };
        if members.is_empty() { self.nodes.clone() } else { members }
    }

    /// Whether `node` starts with the new release of a full-stop upgrade.
    pub(crate) fn runs_new_release(&self, node: NodeId) -> bool {
        self.full_stop.as_ref().is_some_and(|it| !self.faulty || it.installed.contains(&node))
    }

    /// Records that `node` starts in `cluster`.
    ///
    /// # Errors
    /// When another node's disk names another cluster.
    pub(crate) fn enter_cluster(
        &mut self,
        node: NodeId,
        cluster: ClusterId,
    ) -> Result<(), Violation> {
        let is_new = self.cluster.replace(cluster).is_some_and(|before| before != cluster);
        self.checks.on_cluster(node, cluster, is_new)?;
        if is_new {
            self.count("bootstrap: new cluster after all disks were lost");
            self.is_replaced = self.checks.leaders() > 0 || self.nodes != self.voters;
        }
        Ok(())
    }

    /// Schedules `event` after `delay_us`.
    pub fn after(&mut self, delay_us: u64, event: Event) {
        self.at(self.now_us + delay_us, event);
    }

    /// Schedules `event` at `at_us`, which is not in the past.
    pub fn at(&mut self, at_us: u64, event: Event) {
        assert!(at_us >= self.now_us, "nothing is scheduled in the past");
        self.scheduled_len += 1;
        let waiting = Some(Waiting { number: self.scheduled_len, event });
        let place = if let Some(place) = self.free.pop() {
            self.events[place as usize] = waiting;
            place
        } else {
            self.events.push(waiting);
            u32::try_from(self.events.len() - 1).expect("fewer than 2^32 events wait at a time")
        };
        self.queue.push(Scheduled::new(at_us, self.tie.next_u64(), place));
    }

    /// Moves time to the next event and takes it, if it happens before `until_us`.
    pub fn take_before(&mut self, until_us: u64) -> Option<Event> {
        let scheduled = self.queue.pop_before(until_us)?;
        assert!(scheduled.at_us() >= self.now_us, "virtual time never goes back");
        self.now_us = scheduled.at_us();
        let place = scheduled.place();
        self.free.push(u32::try_from(place).expect("places have 32 bits"));
        let Waiting { number, event } =
            self.events[place].take().expect("every queued slot holds an event");
        self.order = hash_word(hash_word(self.order, self.now_us), number);
        Some(event)
    }

    /// Whether a message between nodes that was sent by `time_us` has yet to arrive.
    pub(crate) fn has_messages_sent_by(&self, time_us: u64) -> bool {
        let mut events = self.events.iter().flatten().map(|waiting| &waiting.event);
        events.any(|event| matches!(event, Event::Deliver { sent_us, .. } if *sent_us <= time_us))
    }

    /// Whether faults may still happen.
    pub fn is_faulty(&self) -> bool {
        self.faulty
    }

    /// Ends all faults permanently: the network loses nothing more, and no link is cut.
    pub fn end_faults(&mut self) {
        self.faulty = false;
        self.network.heal();
        self.network.set_options(NetworkOptions::healthy());
    }

    /// The mean duration of a sync of this node's disk.
    pub fn sync_mean_us(&mut self, node: NodeId) -> u64 {
        if !self.faulty {
            return 200;
        }
        if self.slow_disks.get(&node).is_some_and(|until_us| self.now_us < *until_us) {
            self.count("slow disk");
            return SLOW_SYNC_MEAN_US;
        }
        self.profile.faults.sync_mean_us
    }

    /// Increments the counter named `what`.
    pub fn count(&mut self, what: &'static str) {
        *self.counters.entry(what).or_default() += 1;
    }

    /// Adds a line about `node` to the trace and to the sequence diagram.
    pub fn log_node(&mut self, node: NodeId, text: impl FnOnce() -> String) {
        if self.trace.is_on() {
            let text = text();
            let now_us = self.now_us;
            self.trace.line(now_us, node, || text.clone());
            self.trace.draw(|diagram| diagram.node(now_us, node, text));
        }
    }

    /// Adds a line about `client` to the trace and to the sequence diagram.
    pub fn log_client(&mut self, client: ClientId, text: impl FnOnce() -> String) {
        if self.trace.is_on() {
            let text = text();
            let now_us = self.now_us;
            self.trace.line(now_us, client, || text.clone());
            self.trace.draw(|diagram| diagram.client(now_us, format!("{client} {text}")));
        }
    }

    /// Adds a line to the trace. Also adds the text to the trace's sequence diagram, where the text
    /// spans all nodes.
    pub fn log_world(&mut self, who: &str, text: impl FnOnce() -> String) {
        if self.trace.is_on() {
            let text = text();
            let now_us = self.now_us;
            self.trace.line(now_us, who, || text.clone());
            self.trace.draw(|diagram| diagram.world(now_us, text));
        }
    }

    /// Adds a line to the trace.
    pub fn log(&mut self, who: impl std::fmt::Display, text: impl FnOnce() -> String) {
        self.trace.line(self.now_us, who, text);
    }
}

/// The mean duration of a sync of a disk that is slow for a while.
const SLOW_SYNC_MEAN_US: u64 = 60_000;
