//! Runs the SQL of `docs/guides/postgres.md`, with the roles that it grants.

use crate::support::{Connector, Setup};

const GUIDE: &str = include_str!("../../../../../docs/guides/postgres.md");

const ORDER: &str = r#"
format = 1
machine = "order"
version = 1
initial = "New"
context = { customer.type = "string", amount = { type = "int", default = 0 } }
events.pay.payload.amount.type = "int"
states.New.on.pay = { target = "Paid", assign.amount = "event.amount" }
states.Paid.type = "final"
"#;

/// The roles and tables that the guide assumes.
const APPLICATION: &str = "
    CREATE ROLE connector LOGIN; CREATE ROLE shop; CREATE ROLE reports;
    CREATE TABLE invoices AS SELECT 42 AS id, false AS paid;
    CREATE TABLE customers AS SELECT 'ann' AS id, 'CH' AS country;
    GRANT ALL ON invoices, customers TO shop, reports";

#[test]
#[ignore = "needs PostgreSQL"]
fn the_statements_of_the_guide_work() {
    let blocks = GUIDE.split("```").filter_map(|block| block.strip_prefix("sql\n"));
    let [pay, not_applied, report, grants, in_doubt, release, copy_events] =
        blocks.collect::<Vec<_>>().try_into().unwrap();
    let (before_init, after_init) = grants.split_at(grants.find("GRANT INSERT").unwrap());
    let setup = Setup::start(1);
    setup.apply("order", ORDER);
    setup.cli(&["create", "order/42", "--context", r#"{"customer": "ann"}"#]);
    setup.sql("DROP SCHEMA quorate CASCADE");
    setup.sql(APPLICATION);

    setup.sql(before_init);
    let url = format!("postgres://connector@{}/postgres", setup.postgres.address());
    let _connector = Connector::start(&setup.cluster.endpoints(), &url, &[]).ready();
    setup.sql(after_init);

    setup.sql("SET ROLE shop");
    setup.sql(pay);
    setup.wait_for("SELECT status FROM quorate.outbox", "applied");
    assert_eq!(setup.sql(not_applied), "");

    setup.sql("SET ROLE reports");
    setup.wait_for(report, "CH|Paid|1|30");
    assert!(setup.try_sql(not_applied).is_err(), "`reports` may not read the outbox");

    setup.sql("RESET ROLE");
    assert_eq!(setup.sql(in_doubt), "");
    setup.sql(release);
    setup.sql(copy_events);
    assert_eq!(setup.sql("SELECT to_state FROM earlier_events WHERE event = 'pay'"), "Paid");
}
