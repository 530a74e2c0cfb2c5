//! What a seed chooses before its run starts.

use std::collections::{BTreeMap, BTreeSet};

use quorate_machine::Limits;
use quorate_sim::rng::Rng;
use strum::VariantArray;

use crate::commands::Kind;
use crate::definitions::{self, MACHINES, Version};
use crate::edits::{self, Team};
use crate::pick;
use crate::twin::Variant;

/// A part of the definition language, or of the commands, that a seed switches on or off.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, VariantArray)]
pub(crate) enum Feature {
    Annotations,
    Children,
    Compensation,
    Deferral,
    EventlessTransitions,
    FailingExpressions,
    FanOuts,
    FlowControl,
    HistoryLimit,
    Indexes,
    Invocations,
    /// Machines may loop and breed without end.
    Loops,
    Messages,
    MigrationRoutes,
    Nesting,
    /// Arguments of commands that are malformed, extreme or rarely used.
    OddRequests,
    Regions,
    Retention,
    Roles,
    ShortNotations,
    Spawns,
    StateLimits,
    Streams,
    StreamSettings,
    StructuredFields,
    Timers,
    /// Definitions may do what the ledger cannot follow: ignore a message or a deferred event, or
    /// change the key of a limit on the way into it.
    Untraceable,
    /// The rarer forms of keys, such as a child without an `id`.
    Variants,
}

/// The features with which machines can keep a cluster busy for ever.
const RESTLESS: [Feature; 4] =
    [Feature::FailingExpressions, Feature::Loops, Feature::OddRequests, Feature::Variants];

/// The chance that a run with a ledger has [`Feature::Untraceable`], which makes the ledger abstain.
const UNTRACEABLE_PER_MILLE: u64 = 20;

/// The features of which a run can have much more than usual. With an even mix, few commands cause work,
/// and two pieces of work hardly ever meet.
const FOCUSES: [&[Feature]; 11] = [
    &[Feature::Messages, Feature::Deferral, Feature::StateLimits],
    &[Feature::StateLimits, Feature::Invocations, Feature::Timers],
    &[Feature::Invocations, Feature::FanOuts, Feature::Streams],
    &[Feature::Invocations, Feature::Children, Feature::FanOuts, Feature::Messages],
    &[Feature::FlowControl, Feature::Invocations, Feature::FanOuts],
    &[Feature::Timers, Feature::Nesting],
    &[Feature::Compensation, Feature::Invocations],
    &[Feature::Compensation, Feature::Children, Feature::Invocations],
    &[Feature::Regions, Feature::Invocations, Feature::Timers],
    &[Feature::Spawns, Feature::Children, Feature::Retention],
    &[Feature::Compensation, Feature::Regions, Feature::Spawns, Feature::Invocations],
];

/// What a run may draw.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Scope {
    /// Nothing that loops without end, or that makes the cluster refuse writes. The simulator needs
    /// that to check the history of its clients.
    Steady,
    /// All features and commands, with a few states and a few bytes of data. Most faults need no more.
    Small,
    /// Nesting, lists and contexts approach their limits, to test the bounds on one log entry.
    Large,
}

impl Scope {
    /// The scope in which `quorate-swarm` runs `seed` by default. A large run is slow.
    pub fn of(seed: u64) -> Scope {
        if seed % 100 == 1 && seed > 1 { Scope::Large } else { Scope::Small }
    }
}

/// The machines, the limits and the mix of commands of one run.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The versions that each machine can get, oldest first.
    pub machines: BTreeMap<&'static str, Vec<Version>>,
    pub(crate) scope: Scope,
    features: BTreeSet<Feature>,
    /// The features of which it has much more than usual.
    pub(crate) focus: &'static [Feature],
    pub(crate) limits: Limits,
    /// Each kind of command, repeated according to its weight.
    pub(crate) mix: Vec<Kind>,
    /// Whether the run accounts for all work. It then needs a journal and the whole feed.
    pub(crate) has_ledger: bool,
    /// Whether its clients look for work to do.
    pub(crate) seeks_work: bool,
    /// Whether the run begins by starting a test clock. It then has no ledger, because the journal
    /// needs a time that moves.
    pub(crate) has_test_clock: bool,
    /// How a second registry differs that must have the same results.
    pub(crate) twin: Option<Variant>,
    /// Whether it deploys many drawn versions, and migrates to them often.
    has_many_versions: bool,
    /// Who edits the definitions during the run. Each machine then has only its first version here.
    pub(crate) team: Option<Team>,
}

impl Setup {
    /// Whether a small run of `seed` edits its definitions.
    pub fn has_team(seed: u64) -> bool {
        seed % 4 == 3
    }

    /// Draws the setup of `seed`.
    pub fn draw(seed: u64, scope: Scope) -> Setup {
        let rng = &mut Rng::stream(seed, "setup");
        let team = (scope == Scope::Small && Setup::has_team(seed))
            .then(|| pick(rng, &[Team::Careful, Team::Careful, Team::Reckless]));
        // A run without a ledger has a short feed, overlapping jobs, and nested timers of one name.
        let has_ledger = match scope {
            Scope::Steady => rng.chance(500),
            Scope::Small => team.is_some() || rng.chance(750),
            Scope::Large => false,
        };
        let has_test_clock = scope == Scope::Small && !has_ledger && rng.chance(400);
        let has_focus = scope != Scope::Large && (team.is_some() || rng.chance(600));
        let focus = if has_focus { pick(rng, &FOCUSES) } else { &[] };
        // Only a twin with the same definitions can follow their edits. The others also assume that
        // time passes by itself.
        let is_plain = team.is_none() && !has_test_clock;
        let variants = if is_plain { Variant::VARIANTS } else { &[Variant::Restart] };
        let twin = (scope == Scope::Small && rng.chance(250)).then(|| pick(rng, variants));
        let mut features = draw_features(scope, focus, team, rng);
        if has_ledger && !rng.chance(UNTRACEABLE_PER_MILLE) {
            features.remove(&Feature::Untraceable);
        }
        // A budget ends a loop, and the twin's costs differ a little.
        if twin.is_some_and(|it| !it.is_identical()) {
            features.remove(&Feature::Loops);
        }
        let mut setup = Setup {
            machines: BTreeMap::new(),
            scope,
            features,
            focus,
            limits: draw_limits(scope, rng),
            mix: Vec::new(),
            seeks_work: has_focus || scope == Scope::Steady,
            has_ledger,
            has_test_clock,
            has_many_versions: scope != Scope::Large
                && team.is_none()
                && twin.is_none_or(Variant::is_identical)
                && rng.chance(300),
            twin,
            team,
        };
        setup.draw_machines(rng);
        setup.mix = draw_mix(&setup, rng);
        if let Some(variant) = setup.twin {
            variant.restrict(&mut setup);
        }
        setup
    }

    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub(crate) fn is_steady(&self) -> bool {
        self.scope == Scope::Steady
    }

    /// Whether its clients may send such commands.
    pub(crate) fn allows(&self, kind: Kind) -> bool {
        !(self.is_steady() && kind.stops_writes())
    }

    fn draw_machines(&mut self, rng: &mut Rng) {
        let lens = match self.team {
            Some(_) => [1, 1],
            None if self.has_many_versions => [6, 2],
            None => [3, 3],
        };
        for (machine, len) in MACHINES.into_iter().zip(lens) {
            for version in definitions::draw(self, machine, len, rng) {
                let version = if self.team.is_some() { edits::prepare(&version) } else { version };
                self.machines.entry(machine).or_default().push(version);
            }
        }
    }
}

fn draw_features(
    scope: Scope,
    focus: &[Feature],
    team: Option<Team>,
    rng: &mut Rng,
) -> BTreeSet<Feature> {
    // Costs multiply where features meet, so a large run has most of them.
    let per_mille = if scope == Scope::Large { 850 } else { pick(rng, &[500, 700, 900]) };
    let mut features: BTreeSet<Feature> =
        Feature::VARIANTS.iter().copied().filter(|_| rng.chance(per_mille)).collect();
    features.extend(focus);
    if scope == Scope::Steady {
        features.retain(|it| !RESTLESS.contains(it));
    }
    if team.is_some() {
        features.extend([Feature::Invocations, Feature::FanOuts]);
        // Drawn machines lack the roles that they require of each other.
        features.remove(&Feature::Roles);
    }
    features
}

fn draw_mix(setup: &Setup, rng: &mut Rng) -> Vec<Kind> {
    // Without these, nothing would happen.
    let mut mix =
        [vec![Kind::Create; 4], vec![Kind::ProposeEvent; 30], vec![Kind::Poll; 10]].concat();
    if setup.seeks_work {
        mix.extend([Kind::ReportComplete, Kind::ReportFail, Kind::Retry].repeat(3));
        mix.extend([Kind::Rerun, Kind::Resolve, Kind::Discard]);
        mix = mix.repeat(3);
    }
    let per_mille = pick(rng, &[200, 500, 900]);
    for kind in Kind::VARIANTS {
        if rng.chance(per_mille) {
            mix.extend(vec![*kind; kind.weight() * pick(rng, &[1, 1, 3])]);
        }
    }
    mix.retain(|kind| setup.allows(*kind));
    if setup.has_many_versions {
        mix.extend(
            [Kind::Define, Kind::Migrate, Kind::Migrate, Kind::Force].repeat(mix.len() / 50),
        );
    }
    if setup.team.is_some() {
        mix.extend([Kind::Define, Kind::Define, Kind::Migrate, Kind::Retry].repeat(10));
        mix.extend([Kind::ReportComplete, Kind::ReportFail].repeat(30));
    }
    // An item enters the undo log only if a worker leases it before the next event cancels it.
    if setup.focus.contains(&Feature::Compensation) {
        mix.extend([Kind::Poll, Kind::ReportComplete].repeat(mix.len() / 4));
    }
    if setup.has(Feature::Streams) {
        mix.extend([Kind::Append, Kind::AppendWithLease].repeat(mix.len() / 16));
    }
    if setup.has_test_clock {
        mix.extend([Kind::StepClock].repeat(mix.len() / 8));
    }
    mix
}

/// Tiny budgets split background work over many entries, so that commands land in the middle of it.
///
/// Every field is named, so a new limit does not compile until it is drawn here.
fn draw_limits(scope: Scope, rng: &mut Rng) -> Limits {
    let usual = Limits::default();
    if scope == Scope::Large {
        return usual;
    }
    let mut draw = |tiny: usize, usual: usize| pick(rng, &[1, tiny, usual]);
    Limits {
        max_definitions: usual.max_definitions,
        max_definitions_bytes: usual.max_definitions_bytes,
        max_principals: draw(2, usual.max_principals),
        max_rejections_per_instance: draw(3, 10) as u64,
        max_rejection_bytes_per_instance: draw(300, 10_000) as u64,
        event_block_bytes: draw(500, usual.event_block_bytes),
        max_whole_context_bytes: draw(60, usual.max_whole_context_bytes),
        max_instances_per_build_step: draw(2, 3),
        max_units_per_group: draw(200, usual.max_units_per_group),
        max_edges_per_machine: draw(8, usual.max_edges_per_machine),
        max_edges: draw(16, usual.max_edges),
        kept_versions: draw(1, 2),
        max_instances_per_timer_step: draw(3, usual.max_instances_per_timer_step),
        catch_up_budget: draw(300, usual.catch_up_budget),
        max_instances_per_bulk_step: draw(3, usual.max_instances_per_bulk_step),
        max_tasks_per_step: draw(3, usual.max_tasks_per_step),
        task_budget: draw(400, usual.task_budget),
        max_tasks_in_key_record: draw(2, usual.max_tasks_in_key_record),
        max_timer_lag_ms: Some(draw(2_000, usize::MAX) as u64),
        background_budget: draw(1_000, 5_000),
        max_items_per_step: draw(3, usual.max_items_per_step),
        max_retries_per_step: draw(3, usual.max_retries_per_step),
        retry_pause_ms: draw(5, 100) as u64,
        max_deferred_events: draw(2, 4),
        max_evictions: draw(3, usual.max_evictions),
        sweep_budget: draw(1_000, usual.sweep_budget),
        skip_pointer_interval: draw(4, 32) as u64,
    }
}
