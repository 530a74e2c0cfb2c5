//! The subcommand `planted`: enables known bugs in the code under test, one at a time, and requires that a check catches each. It
//! reports which golden scripts and disk scenarios fail, and which seed of the simulator breaks which rule.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::process::ExitCode;

use quorate_raft::planted::{Bug, plant};
use quorate_sim::ended::{Ended, attempt};
use quorate_sim::golden;
use quorate_sim::trace::TraceMode;
use quorate_sim::world::World;

use crate::stopwatch;

mod disk_stories;

/// Which kind of test detects a planted bug.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
enum Shows {
    /// Random simulator runs detect the bug. A golden script may detect it too.
    InRuns,
    /// Random simulator runs are not expected to detect the planted bug. A hand-written scenario must detect it: a protocol script or a test with a
    /// damaged disk.
    InScripts,
}

/// All planted bugs, each with the kind of test that detects it.
const BUGS: &[(Bug, Shows)] = &[
    (Bug::PromiseBeforeFsync, Shows::InRuns),
    (Bug::VoteNotPersisted, Shows::InRuns),
    (Bug::VoteErasedOnStepDown, Shows::InRuns),
    (Bug::OldTermCommittedByCount, Shows::InRuns),
    (Bug::OwnEntriesCountedUnsynced, Shows::InRuns),
    (Bug::ReadBeforeOwnCommit, Shows::InRuns),
    (Bug::ReadWithoutRound, Shows::InRuns),
    (Bug::ReadShowsOwnClock, Shows::InRuns),
    (Bug::ReadsIgnoreOldVoters, Shows::InRuns),
    (Bug::OldRoundConfirmsNew, Shows::InRuns),
    (Bug::CommittedEntriesTruncated, Shows::InRuns),
    (Bug::StaleAppendShortensLog, Shows::InRuns),
    (Bug::CommitBeyondCovered, Shows::InRuns),
    (Bug::HeartbeatCommitNotCapped, Shows::InRuns),
    (Bug::OvertakenWriteAcknowledges, Shows::InRuns),
    (Bug::MatchOfEarlierTermKept, Shows::InRuns),
    (Bug::OldAcknowledgementCounted, Shows::InRuns),
    (Bug::VoteForOlderLog, Shows::InRuns),
    (Bug::PreVoteWhileLeaderLives, Shows::InScripts),
    (Bug::NoCheckQuorum, Shows::InScripts),
    (Bug::OwnVoteCountedUnsynced, Shows::InRuns),
    (Bug::TermsRaisedWhileDiskWaits, Shows::InScripts),
    (Bug::StaleFetchUsed, Shows::InRuns),
    (Bug::CandidateIgnoresLeader, Shows::InScripts),
    (Bug::TransferToLaggingNode, Shows::InScripts),
    (Bug::SuccessorMayNotVote, Shows::InRuns),
    (Bug::ProposalsTakenWhileHandingOver, Shows::InScripts),
    (Bug::TransferNeverGivenUp, Shows::InRuns),
    (Bug::UnfitLeaderStays, Shows::InRuns),
    (Bug::AbsenceAccusesLeader, Shows::InRuns),
    (Bug::UnfitNodeTakesTheLeadBack, Shows::InScripts),
    (Bug::DonationByLength, Shows::InRuns),
    (Bug::PriorityZeroElected, Shows::InScripts),
    (Bug::PausedNodeAcknowledges, Shows::InRuns),
    (Bug::PausedNodeLeads, Shows::InRuns),
    (Bug::MembershipUsedWhenCommitted, Shows::InRuns),
    (Bug::MembershipLostOnRestart, Shows::InRuns),
    (Bug::ChangeBeforeOwnCommit, Shows::InRuns),
    (Bug::LearnerCounted, Shows::InRuns),
    (Bug::RemovedNodeCounted, Shows::InRuns),
    (Bug::OldVotersNotAsked, Shows::InRuns),
    (Bug::TermWraps, Shows::InRuns),
    (Bug::SyncSkipped, Shows::InRuns),
    (Bug::FailedSyncRetried, Shows::InScripts),
    (Bug::SegmentNameNotSynced, Shows::InRuns),
    (Bug::SegmentWithoutVote, Shows::InRuns),
    (Bug::DamageCutAsTornTail, Shows::InScripts),
    (Bug::DamageProofForgotten, Shows::InScripts),
    (Bug::MisdirectedBatchCut, Shows::InScripts),
    (Bug::LostLogMadeAnew, Shows::InScripts),
    (Bug::SnapshotNotSynced, Shows::InScripts),
    (Bug::SnapshotNameNotSynced, Shows::InScripts),
    (Bug::OldSnapshotInstalled, Shows::InScripts),
    (Bug::OfferJudgedByIndex, Shows::InScripts),
    (Bug::MembersOfSnapshotIgnored, Shows::InRuns),
    (Bug::SegmentsCutByPlace, Shows::InRuns),
    (Bug::VersionsOrderedAsText, Shows::InRuns),
    (Bug::SnapshotTermIgnored, Shows::InScripts),
    (Bug::SnapshotWithoutSessions, Shows::InRuns),
    (Bug::TimeoutsLostByRestore, Shows::InRuns),
    (Bug::LimitIgnored, Shows::InRuns),
    (Bug::NewestTaken, Shows::InRuns),
    (Bug::TransactionHalfDone, Shows::InRuns),
    (Bug::MigrationRestartsTimeouts, Shows::InRuns),
    (Bug::FeedForgetsTimeouts, Shows::InRuns),
    (Bug::FeedKeepsFailedSteps, Shows::InRuns),
    (Bug::NewerSnapshotInstalled, Shows::InRuns),
    (Bug::LogNamedBeforeItsSegment, Shows::InScripts),
    (Bug::DamageAcknowledged, Shows::InScripts),
    (Bug::DamagedNodeCampaigns, Shows::InScripts),
    (Bug::RepairedByIndexAlone, Shows::InScripts),
    (Bug::VotesBeforeGreeting, Shows::InScripts),
    (Bug::LossNotNoticed, Shows::InScripts),
    (Bug::OlderCopyVotes, Shows::InScripts),
    (Bug::OlderCopyCounted, Shows::InScripts),
    (Bug::TrustedBeforeCaughtUp, Shows::InScripts),
    (Bug::KeysRestoredInOtherOrder, Shows::InRuns),
    (Bug::RepeatedRequestApplied, Shows::InRuns),
    (Bug::FailureKeptAsAnswer, Shows::InRuns),
    (Bug::ForgottenKeyApplied, Shows::InRuns),
    (Bug::LocalClockInApply, Shows::InRuns),
    (Bug::LevelOfTheBinary, Shows::InRuns),
    (Bug::LeaderTrustsItsClock, Shows::InRuns),
    (Bug::OldClocksHoldTimeBack, Shows::InScripts),
    (Bug::DeadClockCounted, Shows::InScripts),
    (Bug::OlderCopyPromises, Shows::InScripts),
    (Bug::LeaseIgnoresDrift, Shows::InRuns),
    (Bug::LeaseFromReceipt, Shows::InRuns),
    (Bug::LeaseWithoutPromise, Shows::InRuns),
    (Bug::LeaseByWallClock, Shows::InRuns),
    (Bug::TransferKeepsLease, Shows::InRuns),
    (Bug::OldWordFreesVoters, Shows::InRuns),
    (Bug::RestartedFollowerVotes, Shows::InRuns),
    (Bug::UncommittedBytesUnbounded, Shows::InRuns),
    (Bug::InflightBytesUnbounded, Shows::InRuns),
    (Bug::PendingBytesUnbounded, Shows::InRuns),
    (Bug::ReplicatedEvictedUnsynced, Shows::InRuns),
    (Bug::NeededEntriesEvicted, Shows::InScripts),
    (Bug::WokenWithoutTimer, Shows::InRuns),
    (Bug::ForwardedCommandsUnchecked, Shows::InRuns),
    (Bug::TermOfAnyHeight, Shows::InRuns),
    (Bug::ClaimsOfLeadersUnchecked, Shows::InRuns),
];

/// How the simulator caught a planted bug: the rule, the seed, and the time that the search took.
struct Catch {
    rule: String,
    seed: u64,
    simulated_us: u64,
    millis: u64,
}

/// Returns the planted bug that is called `name`, or `None` for an unknown name.
pub(crate) fn named(name: &str) -> Option<Bug> {
    BUGS.iter().map(|(bug, _)| *bug).find(|bug| format!("{bug:?}") == name)
}

/// Plants one bug after the other, or only the one that is named, and prints a table with the rule or script that caught each.
pub(crate) fn run(words: &[&str]) -> ExitCode {
    let options = match words {
        ["--minutes-each", minutes, bug @ ..] => minutes.parse().ok().map(|minutes| (minutes, bug)),
        bug => Some((MINUTES_EACH, bug)),
    };
    let (minutes_each, wanted) = match options {
        Some((minutes_each, [])) => (minutes_each, None),
        Some((minutes_each, [bug])) if named(bug).is_some() => (minutes_each, Some(*bug)),
        _ => return crate::refuse("after the options stands no bug, or one of the names in docs/testing.md"),
    };
    // Silence the panic hook: a panic counts as catching the bug, and is reported in the table.
    std::panic::set_hook(Box::new(|_| {}));
    let scripts = scripts();
    plant(None);
    let differing =
        scripts.iter().find(|(name, script)| differs(name, script)).map(|(name, _)| name.as_str());
    if let Some(name) = differing.or_else(|| disk_stories::broken().next()) {
        println!("`{name}` ends otherwise although nothing is planted");
        return ExitCode::from(11);
    }
    println!(
        "| planted bug | rule that caught it in the simulator | seed | simulated | real | scripts and stories |"
    );
    println!("|---|---|---|---|---|---|");
    let mut escaped = 0;
    let mut count = 0;
    for (bug, shows) in BUGS {
        let name = format!("{bug:?}");
        if wanted.is_some_and(|wanted| wanted != name) {
            continue;
        }
        count += 1;
        plant(Some(*bug));
        let differing = scripts.iter().filter(|(name, script)| differs(name, script));
        let mut told: Vec<&str> = differing.map(|(name, _)| name.as_str()).collect();
        for story in disk_stories::broken() {
            told.push(story);
        }
        let searches = *shows == Shows::InRuns || told.is_empty();
        let caught = if searches { search(minutes_each) } else { None };
        plant(None);
        if caught.is_none() && (told.is_empty() || *shows == Shows::InRuns) {
            escaped += 1;
        }
        println!("{}", row(&name, searches, caught.as_ref(), &told));
    }
    println!("{count} bugs, {escaped} escaped");
    if escaped == 0 && count > 0 { ExitCode::SUCCESS } else { ExitCode::from(11) }
}

fn row(name: &str, searched: bool, caught: Option<&Catch>, told: &[&str]) -> String {
    let found = match caught {
        Some(Catch { rule, seed, simulated_us, millis }) => {
            let (seconds, tenths) = (simulated_us / 1_000_000, simulated_us / 100_000 % 10);
            format!("{rule} | {seed} | {seconds}.{tenths} s | {}.{:03} s", millis / 1000, millis % 1000)
        }
        None if searched => "ESCAPED | | |".into(),
        None => "not searched: it takes a scenario | | |".into(),
    };
    let more = told.len().saturating_sub(MAX_SHOWN);
    let mut scripts =
        told.iter().take(MAX_SHOWN).map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ");
    if more > 0 {
        scripts.push_str(&format!(" and {more} more"));
    }
    format!("| {name} | {found} | {scripts} |")
}

/// Runs seeds from 1 upwards, until a seed breaks a rule or `minutes` have passed.
fn search(minutes: u64) -> Option<Catch> {
    let watch = stopwatch();
    let mut simulated_us = 0;
    for seed in 1.. {
        if watch() > minutes * 60_000 {
            break;
        }
        let mut world = World::new(seed, TraceMode::Off);
        let ended = attempt(&mut world);
        simulated_us += world.now_us();
        let rule = match ended {
            Ended::Held(_) => continue,
            Ended::Broken(violation) => violation.rule.to_owned(),
            Ended::Panicked(message) => format!("assertion: {}", message.lines().next().unwrap_or_default()),
        };
        return Some(Catch { rule, seed, simulated_us, millis: watch() });
    }
    None
}

/// Runs a scripted test scenario. Returns true if the run panics, or if its output differs from the expected output in `script`.
fn differs(name: &str, script: &str) -> bool {
    assert!(script.contains("\n---\n"), "{name} has its output below it");
    catch_unwind(AssertUnwindSafe(|| golden::run(script))).map_or(true, |output| output != script)
}

/// Reads the scripted test scenarios in `crates/raft/golden`. Returns the name and the text of each script, sorted by name.
fn scripts() -> Vec<(String, String)> {
    let directory = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../raft/golden");
    let mut scripts: Vec<(String, String)> = fs::read_dir(&directory)
        .expect("the verb runs within the source tree")
        .map(|entry| entry.expect("the directory lists").path())
        .map(|path| {
            let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
            (name, fs::read_to_string(&path).expect("a script is text"))
        })
        .collect();
    scripts.sort();
    assert!(!scripts.is_empty(), "there are scripts");
    scripts
}

/// The default time limit of the search for a seed that detects one planted bug, in minutes.
const MINUTES_EACH: u64 = 10;
/// The maximum number of failing scripts that the report lists for one bug.
const MAX_SHOWN: usize = 2;
