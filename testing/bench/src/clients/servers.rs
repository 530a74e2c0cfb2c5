//! Quorate and PostgreSQL, with the same data.

use std::collections::HashMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::json;
use tokio::runtime::Runtime;

use super::ClientsArgs;
use super::program::Side;
use super::rows::{Operation, Setup};
use crate::harness::cluster::{self, Cluster};
use crate::harness::http::{self, Connection};
use crate::harness::process::threads;
use crate::harness::{batches, postgres, runtime};
use crate::queue::sagas::SAGA;

/// Every state has a transition, so that a caller can pick any order.
const ORDER: &str = r#"
format = 1
machine = "order"
version = 1
initial = "Placed"

[context]
customer = { type = "string" }
total = { type = "int" }

[states]
Placed.on.advance = "Paid"
Paid.on.advance = "Shipped"
Shipped.on.advance = "Placed"
"#;

const ANSWER: &str = r#"
format = 1
machine = "answer"
version = 1
initial = "Generating"
streams.tokens.items = "string"

[states]
Generating.invoke = { task = "generate", onDone = "Done" }
Done.type = "final"
"#;

/// Like Quorate, it has an index by state and a history. It is spared the idempotency keys.
const SCHEMA: &str = "
CREATE TABLE orders (
    id bigint PRIMARY KEY, status smallint NOT NULL, revision bigint NOT NULL, since timestamptz,
    customer text, total integer);
CREATE INDEX ON orders (status, since);
CREATE TABLE history (
    id bigint, revision bigint, status smallint, at timestamptz, data json,
    PRIMARY KEY (id, revision));
";

const TRANSITION: &str = "
WITH changed AS (
    UPDATE orders SET status = (status + 1) % 3, revision = revision + 1, since = now()
    WHERE id = $1 RETURNING *)
INSERT INTO history SELECT id, revision, status, since, $2::json FROM changed
RETURNING status, revision
";

const COUNT_FINISHED_STEPS: &str = "
SELECT count(*) FROM dbos.operation_outputs JOIN dbos.workflow_status USING (workflow_uuid)
WHERE status = 'SUCCESS'
";

const ORDERS_PER_BATCH: usize = 1000;

/// The SQL that all drivers run for an operation.
pub(super) fn statement(operation: Operation) -> Option<&'static str> {
    match operation {
        Operation::Propose => Some(TRANSITION),
        Operation::Get => Some("SELECT * FROM orders WHERE id = $1"),
        Operation::Saga | Operation::Stream => None,
    }
}

pub(super) struct Servers {
    setup: Setup,
    quorate: Cluster,
    baseline: Option<Cluster>,
    postgres: postgres::Cluster,
    runtime: Runtime,
}

impl Servers {
    pub(super) fn start(args: &ClientsArgs, setup: Setup, dir: &Path) -> Result<Servers> {
        let runtime = runtime()?;
        let has_orders = matches!(setup, Setup::Orders | Setup::OrdersWithLeases);
        let start = |binary: Option<&Path>| {
            let mut options = cluster::options(binary, dir)?;
            match setup {
                Setup::Orders => {}
                Setup::OrdersWithLeases => {
                    options.env.push(("QUORATE_READS__MODE".to_owned(), "lease".to_owned()));
                }
                Setup::Sagas | Setup::Streams => options.size = 1,
            }
            let cluster = Cluster::start_with(options)?;
            if has_orders {
                runtime.block_on(create_orders(&cluster, args.orders))?;
            } else {
                runtime.block_on(cluster.define("saga", SAGA))?;
                runtime.block_on(cluster.define("answer", ANSWER))?;
            }
            anyhow::Ok(cluster)
        };
        let quorate = start(args.quorate.as_deref())?;
        let baseline = args.baseline.as_ref().map(|it| it.join("target/release/quorate"));
        let baseline = baseline.map(|binary| start(Some(&binary))).transpose()?;
        let postgres = if has_orders {
            let postgres = postgres::Cluster::start(dir)?;
            insert_orders(&postgres, args.orders)?;
            postgres
        } else {
            postgres::Cluster::start_without_standbys(dir)?
        };
        // Otherwise the new files would be written back during the measurement.
        rustix::fs::syncfs(File::open(dir)?)?;
        Ok(Servers { setup, quorate, baseline, postgres, runtime })
    }

    fn cluster(&self, side: Side) -> &Cluster {
        match (side, &self.baseline) {
            (Side::Baseline(_), Some(baseline)) => baseline,
            _ => &self.quorate,
        }
    }

    /// The URL of PostgreSQL's primary, or the addresses of all nodes, separated by commas.
    pub(super) fn address(&self, side: Side) -> String {
        if side == Side::Postgres {
            return self.postgres.url();
        }
        let addresses = self.cluster(side).servers.iter().map(|server| server.address.as_str());
        addresses.collect::<Vec<_>>().join(",")
    }

    /// Runs `work`, and counts how often the threads of Quorate's servers wake up meanwhile. A thread
    /// that ends meanwhile is not counted.
    pub(super) fn count_wake_ups<T>(
        &self,
        side: Side,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<(T, u64)> {
        let by_thread = || {
            let mut wake_ups = HashMap::new();
            for server in &self.cluster(side).servers {
                wake_ups.extend(threads(server.pid)?.iter().map(|it| (it.id, it.wake_ups)));
            }
            anyhow::Ok(wake_ups)
        };
        let before = by_thread()?;
        let result = work()?;
        let added = |(id, after): (u32, u64)| after - before.get(&id).unwrap_or(&0);
        Ok((result, by_thread()?.into_iter().map(added).sum()))
    }

    /// Counts the transitions of orders, the finished steps of sagas, or the tokens that a side has
    /// stored.
    pub(super) fn count_changes(&self, side: Side) -> Result<u64> {
        let (machine, query) = match self.setup {
            Setup::Orders | Setup::OrdersWithLeases => ("order", "SELECT count(*) FROM history"),
            Setup::Sagas => ("saga", COUNT_FINISHED_STEPS),
            Setup::Streams => ("answer", "SELECT count(*) FROM dbos.streams"),
        };
        if side == Side::Postgres {
            return Ok(self.postgres.query(query)?.parse()?);
        }
        let address = &self.cluster(side).servers[0].address;
        if self.setup == Setup::Streams {
            return self.runtime.block_on(count_tokens(address));
        }
        let path = format!("/v1/machines/{machine}/statistics");
        let statistics = self.runtime.block_on(http::get(address, &path))?;
        let edges = statistics["edges"].as_array().context("the statistics have no edges")?;
        let transitions = edges.iter().filter(|edge| edge["from"].is_string());
        transitions.map(|edge| edge["count"].as_u64().context("an edge has no count")).sum()
    }
}

async fn count_tokens(address: &str) -> Result<u64> {
    // A list has the streams only together with the contexts.
    const LIST: &str = "/v1/machines/answer/instances?limit=1000&context=true";

    let mut tokens = 0;
    let mut path = LIST.to_owned();
    loop {
        let page = http::get(address, &path).await?;
        for instance in page["instances"].as_array().context("the list has no instances")? {
            let length = instance["streams"]["tokens"]["length"].as_u64();
            tokens += length.context("an instance has no stream")?;
        }
        let Some(cursor) = page["cursor"].as_str() else { return Ok(tokens) };
        path = format!("{LIST}&cursor={cursor}");
    }
}

/// The total of an order equals its id, so that a caller can check that it got its own answer.
async fn create_orders(cluster: &Cluster, count: u32) -> Result<()> {
    cluster.define("order", ORDER).await?;
    let mut connection = Connection::open(&cluster.leader().await?.address).await?;
    let ids: Vec<u32> = (0..count).collect();
    for ids in ids.chunks(ORDERS_PER_BATCH) {
        let mut body = Vec::new();
        for id in ids {
            let context = json!({"customer": format!("customer-{id}"), "total": id});
            let line = json!({"machine": "order", "id": id.to_string(), "context": context});
            writeln!(body, "{line}")?;
        }
        batches::send(&mut connection, body.into(), ids.len()).await?;
    }
    Ok(())
}

fn insert_orders(cluster: &postgres::Cluster, count: u32) -> Result<()> {
    cluster.query(SCHEMA)?;
    cluster.query(&format!(
        "INSERT INTO orders SELECT id, 0, 1, now(), 'customer-' || id, id \
         FROM generate_series(0, {count} - 1) id"
    ))?;
    cluster.query("VACUUM ANALYZE orders").map(drop)
}
