//! Creates instances and proposes events, as a [`Model`] prescribes.

use std::time::{Duration, SystemTime};

use fastrand::Rng;
use quorate_api::batch::Mutation;
use quorate_client::{Client, ClientError};

use super::model::{Model, Wait};
use crate::context::propose_each;

/// The time step of the live traffic.
pub(super) const TICK_MS: u32 = 250;
/// The maximum number of instances of one state that take part in the traffic at a time.
const MAX_INSTANCES_PER_STATE: u32 = 500;

/// The traffic of one machine.
pub(super) struct Traffic {
    model: &'static Model,
    rng: Rng,
    /// The instances that wait for an event.
    waiting: Vec<Waiting>,
}

struct Waiting {
    id: String,
    wait: &'static Wait,
}

impl Traffic {
    pub(super) fn new(model: &'static Model) -> Traffic {
        Traffic { model, rng: Rng::new(), waiting: Vec::new() }
    }

    /// Imports the instances that would be waiting after a long run, with their ages.
    pub(super) async fn import_past(mut self, client: &Client) -> Result<(), ClientError> {
        // Every demo starts with the same picture.
        self.rng.seed(7);
        let now = now_ms();
        let mut lines = Vec::new();
        for (state, count) in self.model.past {
            let mean_s = self.model.wait_in(state).map_or(0, |wait| wait.1);
            for _ in 0..*count {
                let seconds = -f64::from(mean_s) * (1.0 - self.rng.f64()).ln();
                let entered_ms = now - millis(Duration::from_secs_f64(seconds.abs()));
                let earlier_ms = (lines.len() as u64 + 1) * u64::from(self.model.arrival_ms);
                lines.push(Mutation {
                    state: Some((*state).to_owned()),
                    entered_ms: Some(entered_ms),
                    ..self.creation(now - earlier_ms)
                });
            }
        }
        // The cluster rejects the few whose timeout has passed, as they would have left by now.
        self.send(client, lines).await
    }

    /// Reads which instances wait for an event. Those of old versions are left alone, so that there
    /// is something to migrate.
    pub(super) async fn refresh(&mut self, client: &Client) -> Result<(), ClientError> {
        self.waiting.clear();
        for wait in self.model.waits {
            let list = client.list(self.model.machine).state(wait.0).summaries(false);
            let rows =
                list.page_size(MAX_INSTANCES_PER_STATE).page(None).await?.instances.into_iter();
            let current = rows.filter(|row| row.version >= self.model.versions.len() as u64);
            self.waiting.extend(current.map(|row| Waiting { id: row.id, wait }));
        }
        Ok(())
    }

    /// Sends what happens within [`TICK_MS`].
    pub(super) async fn tick(&mut self, client: &Client) -> Result<(), ClientError> {
        let is_due = |instance: &mut Waiting| self.rng.u32(..instance.wait.1 * 1_000) < TICK_MS;
        let due: Vec<_> = self.waiting.extract_if(.., is_due).collect();
        let mut lines: Vec<_> = due.into_iter().map(|instance| self.proposal(instance)).collect();
        if self.rng.u32(..self.model.arrival_ms) < TICK_MS {
            lines.push(self.creation(now_ms()));
        }
        self.send(client, lines).await
    }

    fn creation(&mut self, time_ms: u64) -> Mutation {
        // An id that comes from the time needs no counter that survives a restart.
        let number = time_ms / u64::from(TICK_MS) % 10_000_000;
        Mutation {
            machine: self.model.machine.to_owned(),
            id: format!("{}-{number:07}", self.model.id_prefix),
            context: (self.model.context)(&mut self.rng).as_object().cloned(),
            ..Mutation::default()
        }
    }

    fn proposal(&mut self, instance: Waiting) -> Mutation {
        let (event, data) = instance.wait.event(&mut self.rng);
        Mutation {
            machine: self.model.machine.to_owned(),
            id: instance.id,
            event: Some(event.to_owned()),
            data: data.as_object().cloned(),
            ..Mutation::default()
        }
    }

    /// Sends the lines, and notes the instances that now wait for another event. After a rejection,
    /// as when a timer came first, the next refresh finds the instance again.
    async fn send(&mut self, client: &Client, lines: Vec<Mutation>) -> Result<(), ClientError> {
        if lines.is_empty() {
            return Ok(());
        }
        let results = propose_each(client, &lines).await?;
        for (line, result) in lines.into_iter().zip(results) {
            if let Ok(accepted) = result
                && let Some(state) = accepted.state()
                && let Some(wait) = self.model.wait_in(state)
            {
                self.waiting.push(Waiting { id: line.id, wait });
            }
        }
        Ok(())
    }
}

fn now_ms() -> u64 {
    millis(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
