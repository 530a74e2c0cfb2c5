//! Random faults. `BACKUP_SEEDS=1..2001` chooses the seeds.

use std::time::Duration;

use tokio::time::sleep;

use super::bucket::{Bucket, Faults};
use super::cluster::{Cluster, restore};
use super::{settings, simulate};
use crate::backup::archive::objects::Objects;
use crate::backup::{Archive, ArchiveError, RestorePoint, Restored};

#[derive(Copy, Clone, PartialEq, Debug)]
enum Fault {
    NewLeader,
    Refusals,
    ClockMoves,
    Compaction,
    LogRemoved,
    Lose,
    Damage,
    Unreadable,
    Hide,
    Emptied,
    Clone,
    OtherCluster,
}

/// These never cost a moment within the retention.
const HARMLESS: [Fault; 4] =
    [Fault::NewLeader, Fault::Refusals, Fault::ClockMoves, Fault::Compaction];
const HARMFUL: [Fault; 8] = [
    Fault::Unreadable,
    Fault::LogRemoved,
    Fault::Lose,
    Fault::Damage,
    Fault::Hide,
    Fault::Emptied,
    Fault::Clone,
    Fault::OtherCluster,
];

struct Run {
    cluster: Cluster,
    /// A second writer to the same location.
    other: Option<Cluster>,
    /// The faults of this seed.
    faults: Vec<Fault>,
}

#[test]
#[ignore = "needs a long run"]
fn a_healthy_backup_restores_and_any_other_is_reported_or_repaired() {
    let seeds = std::env::var("BACKUP_SEEDS").unwrap_or_else(|_| "1..9".to_owned());
    let (first, end) = seeds.split_once("..").unwrap();
    let fails = |seed: &u64| std::panic::catch_unwind(|| simulate(*seed, run())).is_err();
    let failed: Vec<_> = (first.parse().unwrap()..end.parse().unwrap()).filter(fails).collect();
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}

async fn run() {
    let mut faults = Vec::from(HARMLESS);
    faults.extend(HARMFUL.into_iter().filter(|_| fastrand::u8(..4) == 0));
    let bucket = Bucket::default();
    *bucket.faults() = Faults {
        max_latency_ms: 10,
        ignores_conditions: fastrand::bool(),
        repeats_creations: fastrand::bool(),
        delay_per_version: fastrand::bool().then_some(Duration::from_millis(1)),
        failed_puts_delete: faults.contains(&Fault::Lose),
        ..Faults::default()
    };
    let mut run = Run { cluster: Cluster::start(&bucket, settings()), other: None, faults };
    run.cluster.full_check().await.unwrap();
    for _ in 0..3 {
        run.storm().await;
        run.check_restores().await;
        if !run.settle().await {
            return;
        }
        run.check_healthy().await;
    }
}

impl Run {
    async fn storm(&mut self) {
        self.cluster.bucket.faults().max_latency_ms = fastrand::u64(10..400);
        for _ in 0..fastrand::u8(5..60) {
            for cluster in std::iter::once(&self.cluster).chain(&self.other) {
                let mut history = cluster.history.borrow_mut();
                match fastrand::u8(..10) {
                    0 => history.purge(),
                    1..6 => (0..fastrand::u8(1..4)).for_each(|_| history.append(8)),
                    _ => {}
                }
            }
            if fastrand::u8(..4) == 0 {
                self.inject(*fastrand::choice(&self.faults).unwrap()).await;
            }
            sleep(Duration::from_millis(fastrand::u64(..1_200))).await;
        }
    }

    async fn inject(&mut self, fault: Fault) {
        let bucket = self.cluster.bucket.clone();
        let kind =
            fastrand::choice(["owner", "head", "base", "files", "log", "log", "purges"]).unwrap();
        // The newest objects matter most.
        let names = bucket.names(kind).await;
        let victim = fastrand::choice(&names).max(fastrand::choice(&names));
        let history = || self.cluster.history.borrow_mut();
        match (fault, victim) {
            (Fault::NewLeader, _) => self.cluster.elect(),
            (Fault::Refusals, _) => {
                bucket.faults().failure_percent = fastrand::choice([0, 3, 10, 100]).unwrap()
            }
            (Fault::ClockMoves, _) => {
                history().offset_ms += fastrand::choice([-3_000, 20_000, 86_400_000]).unwrap()
            }
            (Fault::Compaction | Fault::LogRemoved, _) => {
                let mut history = history();
                let index =
                    if fault == Fault::Compaction { history.retained } else { history.index() };
                history.removed = history.removed.max(index);
                history.compacted_index = history.removed;
            }
            (Fault::Lose, Some(name)) => bucket.lose(name).await,
            (Fault::Damage, Some(name)) => bucket.damage(name).await,
            (Fault::Unreadable, Some(name)) if name != "owner" => {
                bucket.faults().unreadable.insert(name.clone());
            }
            (Fault::Hide, Some(name)) => drop(bucket.faults().hidden.insert(name.clone())),
            (Fault::Emptied, _) if self.other.is_none() => {
                for name in bucket.names("").await {
                    bucket.lose(&name).await;
                }
            }
            (Fault::Clone, _) if self.other.is_none() => {
                self.other = Some(self.cluster.start_clone())
            }
            (Fault::OtherCluster, _)
                if self.other.is_none() && !self.faults.contains(&Fault::Emptied) =>
            {
                self.other = Some(Cluster::start(&bucket, settings()));
            }
            _ => {}
        }
    }

    /// Ends the faults, and checks that the cluster repairs what it can. Returns whether the backup
    /// is then called healthy.
    async fn settle(&mut self) -> bool {
        let bucket = self.cluster.bucket.clone();
        bucket.faults().failure_percent = 0;
        bucket.faults().max_latency_ms = 10;
        self.other.iter_mut().for_each(Cluster::stop);
        // Deposed leaders end meanwhile.
        sleep(Duration::from_secs(3)).await;
        for _ in 0..3 {
            let Err(error) = self.cluster.full_check().await else { return true };
            let has_any = |faults: &[Fault]| faults.iter().any(|it| self.faults.contains(it));
            if error.contains("forked") && has_any(&[Fault::Clone]) {
                assert_eq!(self.cluster.status().restorable_until_ms, None);
                self.check_restores().await;
                return false;
            } else if error.contains("does not list") && has_any(&[Fault::Hide]) {
                bucket.faults().hidden.clear();
            } else if (error.contains("vanished")
                || error.contains("refused") && has_any(&[Fault::Unreadable]))
                && has_any(&[Fault::Emptied, Fault::Lose, Fault::Damage])
            {
                assert!(restore(&bucket.snapshot(), RestorePoint::Latest).await.is_err());
                let cluster = self.cluster.history.borrow().id;
                let objects = Objects { archive: bucket.archive(), cluster };
                if let Err(error) = objects.claim().await {
                    assert!(has_any(&[Fault::Damage, Fault::Unreadable]), "{error}");
                    return false;
                }
            } else {
                panic!("not repaired after {:?}: {error}", self.faults);
            }
        }
        panic!("an operator cannot repair the backup: {:?}", self.cluster.status());
    }

    /// Whatever has happened, a restore gives the state that was asked for, or says how far it can go.
    async fn check_restores(&self) {
        let archive = self.cluster.bucket.snapshot();
        let entry = fastrand::choice(&self.cluster.history.borrow().entries).unwrap().clone();
        for mut point in [
            RestorePoint::Latest,
            RestorePoint::Index(entry.id.index.0),
            RestorePoint::Time(entry.timestamp_ms),
        ] {
            loop {
                match restore(&archive, point).await {
                    Ok(restored) => {
                        // Until both have written, nothing tells a clone from its original.
                        let clone =
                            self.other.iter().filter(|_| self.faults.contains(&Fault::Clone));
                        let mut clusters = clone.chain([&self.cluster]);
                        assert!(
                            clusters.any(|it| is_state_at(it, point, &restored)),
                            "{point}: {restored:?}"
                        );
                    }
                    Err(ArchiveError::Broken { reachable: Some(range), .. }) => {
                        let advice = RestorePoint::Index(range.last_index);
                        assert_ne!(std::mem::replace(&mut point, advice), advice);
                        continue;
                    }
                    Err(ArchiveError::NotCovered { .. }) => assert_ne!(point, RestorePoint::Latest),
                    Err(ArchiveError::Broken { .. } | ArchiveError::Empty) => {
                        assert_ne!(self.faults, HARMLESS)
                    }
                    Err(ArchiveError::Store(_)) if self.faults.contains(&Fault::Unreadable) => {}
                    Err(error) => panic!("{point}: {error}"),
                }
                break;
            }
        }
    }

    async fn check_healthy(&self) {
        let archive = self.cluster.bucket.snapshot();
        let stated = RestorePoint::Time(self.cluster.status().restorable_until_ms.unwrap());
        let latest = restore(&archive, RestorePoint::Latest).await;
        let latest =
            latest.unwrap_or_else(|error| panic!("healthy after {:?}, but {error}", self.faults));
        assert!(is_state_at(&self.cluster, stated, &latest), "{stated}: {latest:?}");

        // Lost purges are uploaded again in the round after the check.
        self.cluster.full_check().await.unwrap();
        let archive = self.cluster.bucket.snapshot();
        let first = archive.list().await.unwrap().ranges[0].first_index;
        let index = fastrand::u64(first..=latest.index);
        match restore(&archive, RestorePoint::Index(index)).await {
            Ok(restored) if !self.faults.contains(&Fault::Clone) => {
                let history = self.cluster.history.borrow();
                let later = history.purges.iter().filter(|purge| purge.index > index);
                assert_eq!(
                    restored.purges,
                    later.count() as u64,
                    "{:?}: {restored:?}",
                    self.faults
                );
            }
            result => assert_ne!(self.faults, HARMLESS, "{result:?}"),
        }
        if self.faults == HARMLESS {
            self.check_retention(&archive).await;
        }
    }

    async fn check_retention(&self, archive: &Archive) {
        let summary = archive.verify().await.unwrap();
        let [range] = &summary.ranges[..] else { panic!("{summary:?}") };
        let kept =
            Duration::from_millis(self.cluster.history.borrow_mut().now_ms() - range.first_ms);
        assert!(kept >= self.cluster.settings.retention || range.first_index <= 2, "{summary:?}");
    }
}

fn is_state_at(cluster: &Cluster, point: RestorePoint, restored: &Restored<u128>) -> bool {
    let history = cluster.history.borrow();
    let index = match point {
        RestorePoint::Latest => restored.index,
        RestorePoint::Index(index) => index,
        RestorePoint::Time(time_ms) => {
            history.entries.partition_point(|it| it.timestamp_ms <= time_ms) as u64
        }
    };
    restored.index == index && history.hash_at(index) == Some(restored.cluster)
}
