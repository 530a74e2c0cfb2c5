//! `quorate dev --demo`: example machines with simulated traffic, through the public API.
//!
//! `model` says how the simulated users behave, `traffic` acts for them, and `workers` run the
//! tasks.

mod model;
mod traffic;
mod workers;

use std::time::Duration;

use quorate_client::{Client, ClientConfig, ClientError, Write};
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::{MissedTickBehavior, interval, sleep};

use self::model::{MODELS, ORDERS, STUCK_ORDER};
use self::traffic::{TICK_MS, Traffic};
use crate::error::CliError;
use crate::output::stderr::note;

/// How often the instances are read again, to notice what timers and users have changed.
const TICKS_PER_REFRESH: u32 = 15_000 / TICK_MS;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Runs the demo until it is dropped. It waits while the cluster is unavailable.
pub(super) async fn run(config: ClientConfig) -> Result<(), CliError> {
    let client = Client::new(config)?;
    // The workers run beside the traffic, so that they keep their tasks when it is interrupted.
    // They wait for the past to be complete, or they would lease the tasks that it passes through.
    let prepared = Notify::new();
    let work = async {
        prepared.notified().await;
        if let Err(error) = workers::run(&client).await {
            note(&format!("the demo's workers have stopped: {error}"));
        }
    };
    tokio::join!(work, keep_simulating(&client, &prepared));
    Ok(())
}

/// Prepares the cluster and sends traffic, and starts again after each error.
async fn keep_simulating(client: &Client, prepared: &Notify) {
    let mut has_reported = false;
    loop {
        let result = match prepare(client).await {
            Ok(()) => {
                prepared.notify_one();
                simulate(client, &mut has_reported).await
            }
            Err(error) => Err(error),
        };
        if let Err(error) = result
            && !std::mem::replace(&mut has_reported, true)
        {
            note(&format!("the demo's traffic is interrupted, and will be retried: {error}"));
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Adds whatever the cluster lacks of the demo.
async fn prepare(client: &Client) -> Result<(), ClientError> {
    let existing = client.machines().all().await?;
    for model in MODELS {
        let machine = existing.iter().find(|machine| machine.machine == model.machine);
        let installed = machine.map_or(0, |machine| machine.version);
        for (version, definition) in (1..).zip(model.versions) {
            if version > installed {
                client.apply(model.machine, definition).await?;
            }
            if version == 1 && installed == 0 {
                Traffic::new(model).import_past(client).await?;
            }
        }
    }
    place_stuck_order(client).await
}

/// Takes [`STUCK_ORDER`] as far as its charge, unless it exists.
async fn place_stuck_order(client: &Client) -> Result<(), ClientError> {
    let order =
        json!({"customer": "Hana Novak", "store": "Harbor", "items": 7, "total_cents": 3140});
    let steps = [
        Write::from(client.create(ORDERS, order).id(STUCK_ORDER)),
        Write::from(client.propose(ORDERS, STUCK_ORDER, ("pay", json!({"method": "card"})))),
        Write::from(client.propose(ORDERS, STUCK_ORDER, "picked")),
    ];
    match client.transact(steps).await {
        Ok(_) | Err(ClientError::Rejected { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Returns only with an error. Clears `has_reported` once the traffic flows.
async fn simulate(client: &Client, has_reported: &mut bool) -> Result<(), ClientError> {
    let mut machines: Vec<_> = MODELS.iter().map(Traffic::new).collect();
    let mut ticks = interval(Duration::from_millis(TICK_MS.into()));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        for traffic in &mut machines {
            traffic.refresh(client).await?;
        }
        for _ in 0..TICKS_PER_REFRESH {
            ticks.tick().await;
            for traffic in &mut machines {
                traffic.tick(client).await?;
            }
        }
        *has_reported = false;
    }
}
