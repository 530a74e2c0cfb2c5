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

/// A part of the definition language that a seed switches on or off.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, VariantArray)]
pub(crate) enum Feature {
    Annotations,
    Assignments,
    Children,
    Compensation,
    Deferral,
    EventlessTransitions,
    /// Expressions that fail for some values.
    FailingExpressions,
    FanOuts,
    FlowControl,
    Guards,
    HistoryLimit,
    Indexes,
    Messages,
    Nesting,
    /// A machine may invoke, or send messages to, itself and the machines that reach it.
    Recursion,
    Retention,
    Roles,
    StateLimits,
    Streams,
    StructuredFields,
    Tasks,
    Timers,
}

/// The features of which a run can have much more than usual. With an even mix, few commands cause work,
/// and two pieces of work hardly ever meet.
const FOCUSES: [&[Feature]; 5] = [
    &[Feature::Messages, Feature::Deferral, Feature::StateLimits],
    &[Feature::Tasks, Feature::FanOuts, Feature::Streams],
    &[Feature::Children, Feature::FanOuts, Feature::Messages],
    &[Feature::Compensation, Feature::Tasks],
    &[Feature::Compensation, Feature::Children, Feature::Tasks],
];

/// The size of the definitions and the data of a run.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Scale {
    /// A few states, and a few bytes of data. Most faults need no more.
    Small,
    /// Nesting, lists and contexts approach their limits, to test the bounds on one log entry.
    Large,
}

/// The machines, the limits and the mix of commands of one run.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The versions that each machine can get, oldest first.
    pub machines: BTreeMap<&'static str, Vec<Version>>,
    pub(crate) scale: Scale,
    pub(crate) limits: Limits,
    /// Each kind of command, repeated according to its weight.
    pub(crate) mix: Vec<Kind>,
    /// Whether the run accounts for all work. It then needs a journal and the whole feed.
    pub(crate) has_ledger: bool,
    /// Whether the run has a focus. Its clients then look for work to do.
    pub(crate) is_focused: bool,
    /// Whether the run begins by starting a test clock. It then has no ledger, because the journal
    /// needs a time that moves.
    pub(crate) has_test_clock: bool,
    /// How a second registry differs that must have the same results.
    pub(crate) twin: Option<Variant>,
    /// Who edits the definitions during the run. Each machine then has only its first version here.
    pub(crate) team: Option<Team>,
}

impl Setup {
    /// Whether a small run of `seed` edits its definitions.
    pub fn has_team(seed: u64) -> bool {
        seed % 4 == 3
    }

    /// Draws the setup of `seed`.
    pub fn draw(seed: u64, scale: Scale) -> Setup {
        let rng = &mut Rng::stream(seed, "setup");
        // Costs multiply where features meet, so a large run has most of them.
        let per_mille = if scale == Scale::Large { 850 } else { pick(rng, &[400, 600, 850]) };
        let mut features: BTreeSet<Feature> =
            Feature::VARIANTS.iter().copied().filter(|_| rng.chance(per_mille)).collect();
        let team = (scale == Scale::Small && Setup::has_team(seed))
            .then(|| pick(rng, &[Team::Careful, Team::Careful, Team::Reckless]));
        let has_ledger = scale == Scale::Small && (team.is_some() || rng.chance(750));
        let has_test_clock = scale == Scale::Small && !has_ledger && rng.chance(400);
        let is_focused = (has_ledger || has_test_clock) && (team.is_some() || rng.chance(600));
        let focus = if is_focused { pick(rng, &FOCUSES) } else { &[] };
        features.extend(focus);
        if team.is_some() {
            features.extend([Feature::Tasks, Feature::FanOuts, Feature::Assignments]);
            // Drawn machines lack the roles that they require of each other.
            features.remove(&Feature::Roles);
        }
        // Only a twin with the same definitions can follow their edits.
        // The others also assume that time passes by itself.
        let variants =
            if team.is_some() || has_test_clock { &[Variant::Restart] } else { Variant::VARIANTS };
        let twin = (scale == Scale::Small && rng.chance(250)).then(|| pick(rng, variants));
        let machines = MACHINES
            .map(|name| (name, definitions::draw(name, &features, focus, scale, has_ledger, rng)));
        let limits = if scale == Scale::Small { draw_limits(rng) } else { Limits::default() };
        let mut setup = Setup {
            machines: machines.into(),
            scale,
            limits,
            mix: draw_mix(rng, is_focused),
            is_focused,
            has_ledger,
            has_test_clock,
            twin,
            team,
        };
        if team.is_some() {
            setup
                .machines
                .values_mut()
                .for_each(|versions| *versions = vec![edits::prepare(&versions[0])]);
            setup.mix.extend([Kind::Define, Kind::Define, Kind::Migrate, Kind::Retry].repeat(10));
            setup.mix.extend([Kind::ReportComplete, Kind::ReportFail].repeat(30));
        }
        // An item enters the undo log only if a worker leases it before the next event cancels it.
        if focus.contains(&Feature::Compensation) {
            setup.mix.extend([Kind::Poll, Kind::ReportComplete].repeat(setup.mix.len() / 4));
        }
        if features.contains(&Feature::Streams) {
            setup.mix.extend([Kind::Append, Kind::AppendWithLease].repeat(setup.mix.len() / 16));
        }
        if has_test_clock {
            setup.mix.extend([Kind::StepClock].repeat(setup.mix.len() / 8));
        }
        if let Some(variant) = twin {
            variant.restrict(&mut setup);
        }
        setup
    }
}

fn draw_mix(rng: &mut Rng, is_focused: bool) -> Vec<Kind> {
    // Without these, nothing would happen.
    let mut mix =
        [vec![Kind::Create; 4], vec![Kind::ProposeEvent; 30], vec![Kind::Poll; 10]].concat();
    if is_focused {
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
    mix
}

/// Tiny budgets split background work over many entries, so that commands land in the middle of it.
///
/// Every field is named, so a new limit does not compile until it is drawn here.
fn draw_limits(rng: &mut Rng) -> Limits {
    let usual = Limits::default();
    let mut draw = |tiny: usize, usual: usize| pick(rng, &[1, tiny, usual]);
    Limits {
        max_definitions: usual.max_definitions,
        max_definitions_bytes: usual.max_definitions_bytes,
        max_principals: draw(2, usual.max_principals),
        max_rejections_per_instance: draw(3, 10) as u64,
        max_rejection_bytes_per_instance: draw(300, 10_000) as u64,
        event_block_bytes: draw(500, usual.event_block_bytes),
        max_whole_context_bytes: draw(60, usual.max_whole_context_bytes),
        max_instances_per_build_step: draw(2, usual.max_instances_per_build_step),
        max_units_per_group: draw(300, usual.max_units_per_group),
        max_edges_per_machine: draw(8, usual.max_edges_per_machine),
        max_edges: draw(16, usual.max_edges),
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
        max_deferred_events: draw(3, usual.max_deferred_events),
        max_evictions: draw(3, usual.max_evictions),
        sweep_budget: draw(1_000, usual.sweep_budget),
        skip_pointer_interval: draw(4, 32) as u64,
    }
}
