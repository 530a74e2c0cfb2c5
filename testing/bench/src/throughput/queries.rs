//! The `queries` benchmark: pages of indexed lists among few and among many instances, and the same
//! pages in PostgreSQL.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use fastrand::Rng;
use hyper::Method;
use hyper::body::Bytes;
use serde_json::json;

use crate::harness::cluster::{Cluster, ClusterArgs};
use crate::harness::http::{Connection, JSON};
use crate::harness::{batches, postgres, runtime};
use crate::report::{Spread, alternate};

#[derive(Args)]
pub(crate) struct QueriesArgs {
    /// Number of instances in the large cluster and in PostgreSQL
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(FEW..))]
    instances: u64,
    /// Duration of each measurement, in seconds
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// How often each list is measured in each system
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

const FEW: u64 = 1_000;
const CALLERS: u64 = 64;
const PAGE_LEN: usize = 20;
/// The number of disputed orders, and of the orders of each customer.
const GROUP: u64 = 40;
const TENANTS: u64 = 10;

const DEFINITION: &str = r#"
format = 1
machine = "order"
version = 1
initial = "Open"
indexes = [["ctx.customer", "created"], "ctx.amount", ["ctx.tenant", "state", "entered"]]
context = { customer.type = "int", tenant.type = "int", amount.type = "int" }
states = { Open.on = { pay = "Paid", dispute = "Disputed" }, Paid = {}, Disputed = {} }
"#;

const TABLE: &str = "
CREATE TABLE orders AS SELECT
    md5(n::text) AS id, 1 AS version, 1::bigint AS revision,
    CASE WHEN n % :customers = 0 THEN 'Disputed' WHEN n / 10 % 2 = 0 THEN 'Open' ELSE 'Paid' END AS state,
    clock_timestamp() AS created, clock_timestamp() AS entered, clock_timestamp() AS changed,
    n % :customers AS customer, n % 10 AS tenant, (random() * 1e6)::bigint AS amount
FROM generate_series(0, :instances - 1) n;
ALTER TABLE orders ADD PRIMARY KEY (id);
CREATE INDEX ON orders (state, entered);
CREATE INDEX ON orders (customer, created);
CREATE INDEX ON orders (amount);
CREATE INDEX ON orders (tenant, state, entered);
ANALYZE orders;
";

/// The name, the query string and the SQL of each list. `:a` and `:b` are random customers, and `:t` is a
/// random tenant.
const LISTS: [(&str, &str, &str); 5] = [
    ("a rare state", "state=Disputed", "WHERE state = 'Disputed' ORDER BY entered"),
    (
        "one customer's newest",
        "where=ctx.customer==$a&where_params=%7B%22a%22::a%7D&order_by=created+desc",
        "WHERE customer = :a ORDER BY created DESC",
    ),
    (
        "two customers",
        "where=ctx.customer+in+$ab&where_params=%7B%22ab%22:[:a,:b]%7D&order_by=created",
        "WHERE customer IN (:a, :b) ORDER BY created",
    ),
    ("the lowest amounts", "order_by=ctx.amount", "ORDER BY amount"),
    (
        "one tenant's oldest in a state",
        "state=Open&where=ctx.tenant==$t&where_params=%7B%22t%22::t%7D&order_by=entered",
        "WHERE tenant = :t AND state = 'Open' ORDER BY entered",
    ),
];

pub(crate) fn measure(args: &QueriesArgs, dir: &Path) -> Result<()> {
    let runtime = runtime()?;
    let few = runtime.block_on(load(args, FEW, dir))?;
    let many = runtime.block_on(load(args, args.instances, dir))?;
    let customers = args.instances / GROUP;
    let database = postgres::Cluster::start_without_standbys(dir)?;
    let table = TABLE.replace(":customers", &customers.to_string());
    database.query(&table.replace(":instances", &args.instances.to_string()))?;

    println!("{}; pages of {PAGE_LEN}; {CALLERS} callers\n", postgres::version()?);
    println!(
        "| list | CPU among {FEW} | among {} | ratio | pages/s | PostgreSQL | ratio |",
        args.instances
    );
    println!("|---|---|---|---|---|---|---|");
    for (name, query, sql) in LISTS {
        let script = format!(
            "\\set a random(0, {customers} - 1)\n\\set b random(0, {customers} - 1)\n\
             \\set t random(0, {TENANTS} - 1)\nSELECT * FROM orders {sql} LIMIT {PAGE_LEN};"
        );
        let runs = alternate(args.rounds, 3, |side| match side {
            0 => runtime.block_on(read_pages(&few, query, FEW, args.seconds)),
            1 => runtime.block_on(read_pages(&many, query, args.instances, args.seconds)),
            _ => {
                let per_second =
                    database.pgbench(&script, &[], CALLERS, args.seconds)?.per_second();
                Ok(Pages { per_second, cpu_us: 0.0 })
            }
        })?;
        let median = |of: &dyn Fn(usize) -> f64| Spread::of((0..runs[0].len()).map(of)).median;
        println!(
            "| {name} | {:.0} µs | {:.0} µs | {:.2} | {:.0} | {:.0} | {:.2} |",
            median(&|round| runs[0][round].cpu_us),
            median(&|round| runs[1][round].cpu_us),
            median(&|round| runs[1][round].cpu_us / runs[0][round].cpu_us),
            median(&|round| runs[1][round].per_second),
            median(&|round| runs[2][round].per_second),
            median(&|round| runs[1][round].per_second / runs[2][round].per_second),
        );
    }
    println!("\npeak memory: {}", many.peak_memory()?);
    Ok(())
}

/// Starts a cluster with the same orders as [`TABLE`]. Those of a customer are far apart.
async fn load(args: &QueriesArgs, instances: u64, dir: &Path) -> Result<Cluster> {
    let cluster = Cluster::start(&args.cluster, dir)?;
    cluster.define("order", DEFINITION).await?;
    let mut connection = Connection::open(&cluster.leader().await?.address).await?;
    let customers = instances / GROUP;
    let line = |n: u64| {
        let state = if n.is_multiple_of(customers) {
            "Disputed"
        } else {
            ["Open", "Paid"][usize::from(n / 10 % 2 == 1)]
        };
        let amount = fastrand::u64(..1_000_000);
        let context = json!({ "customer": n % customers, "tenant": n % TENANTS, "amount": amount });
        format!(
            "{}\n",
            json!({ "machine": "order", "id": batches::id(n), "state": state, "context": context })
        )
    };
    for start in (0..instances).step_by(1_000) {
        let lines: Vec<_> = (start..instances.min(start + 1_000)).map(line).collect();
        batches::send(&mut connection, lines.concat().into(), lines.len()).await?;
    }
    Ok(cluster)
}

struct Pages {
    per_second: f64,
    /// The CPU time of all servers for one page.
    cpu_us: f64,
}

async fn read_pages(cluster: &Cluster, query: &str, instances: u64, seconds: u64) -> Result<Pages> {
    let address = &cluster.leader().await?.address;
    let path = format!("/v1/machines/order/instances?limit={PAGE_LEN}&context=true&{query}");
    let mut callers = tokio::task::JoinSet::new();
    let (started, cpu_before) = (Instant::now(), cluster.cpu_us()?);
    for _ in 0..CALLERS {
        let (mut connection, path) = (Connection::open(address).await?, path.clone());
        callers.spawn(async move {
            let (mut rng, mut pages) = (Rng::new(), 0_u32);
            while started.elapsed() < Duration::from_secs(seconds) {
                let mut path = path.clone();
                for (name, end) in
                    [(":a", instances / GROUP), (":b", instances / GROUP), (":t", TENANTS)]
                {
                    path = path.replace(name, &rng.u64(..end).to_string());
                }
                let page = connection.send(Method::GET, &path, JSON, Bytes::new()).await?;
                let rows = memchr::memmem::find_iter(&page, r#""etag""#).count();
                ensure!(rows == PAGE_LEN, "{path} has {rows} rows");
                pages += 1;
            }
            Ok(f64::from(pages))
        });
    }
    let pages = callers.join_all().await.into_iter().sum::<Result<f64>>()?;
    let cpu_us = (cluster.cpu_us()? - cpu_before) as f64 / pages;
    Ok(Pages { per_second: pages / started.elapsed().as_secs_f64(), cpu_us })
}
