//! Requests that leave most kinds of replicated state behind, and requests that show that state.

use std::cell::Cell;

use serde_json::{Value, json};

use super::exchange::{Api, Exchange, Request, forget};

/// What differs between two runs of the same write.
const VOLATILE: [&str; 6] = ["index", "term", "etag", "lease", "cursor", "position"];
const MIGRATION: &str = r#"
[migrate]
from = 1
states = { Parked = "Waiting" }
assign = { discount = "ctx.discount / 2.0" }
"#;

/// The requests for one machine.
pub(super) struct Workload<'a> {
    api: &'a Api,
    machine: &'a str,
    /// The number of idempotency keys used so far.
    keys: Cell<u32>,
}

/// What [`Workload::populate`] has been told, and a later version must still honor.
pub(super) struct Receipts {
    /// Writes with a key or a session, which get the same response when they are repeated.
    retries: Vec<Exchange>,
    lease: Value,
    bulk_cursor: Value,
}

impl<'a> Workload<'a> {
    pub(super) fn new(api: &'a Api, machine: &'a str) -> Workload<'a> {
        Workload { api, machine, keys: Cell::new(0) }
    }

    /// `line` is a method and a path, in which `~` stands for the path of the machine.
    fn request(&self, line: &str) -> Request {
        Request::new(line.replace('~', &format!("/v1/machines/{}", self.machine)))
    }

    fn expect(&self, status: u16, request: Request) -> Exchange {
        let exchange = self.api.send(request);
        assert_eq!(exchange.status, status, "{exchange:?}");
        exchange
    }

    fn keyed(&self, line: &str) -> Request {
        let key = format!("{}-{}", self.machine, self.keys.replace(self.keys.get() + 1));
        self.request(line).header("Idempotency-Key", &key).header("Quorate-Actor", "bob")
    }

    pub(super) fn write(&self, status: u16, line: &str, body: &Value) -> Exchange {
        self.expect(status, self.keyed(line).body("application/json", body.to_string()))
    }

    pub(super) fn read(&self, path: &str) -> Exchange {
        self.expect(200, self.request(&format!("GET {path}")))
    }

    fn propose(&self, status: u16, id: &str, body: &Value) -> Exchange {
        self.write(status, &format!("POST ~/instances/{id}/proposals"), body)
    }

    fn define(&self, status: u16, version: u32) -> Exchange {
        let source = std::fs::read_to_string(quorate_e2e::data("compat-order.toml")).unwrap();
        let mut source = source.replace("NAME", self.machine);
        if version == 2 {
            source = source.replace("version = 1", "version = 2").replace("Parked", "Waiting");
            source += MIGRATION;
        }
        self.expect(status, self.keyed("PUT ~").body("application/toml", source))
    }

    pub(super) fn populate(&self) -> Receipts {
        let machine = self.machine;
        self.define(201, 1);
        let source = json!({ "z": [u64::MAX, -1.5, null], "é": { "a": true } });
        let mut retries = Vec::new();
        for (id, context) in [
            ("running", json!({ "tenant": "acme", "priority": 9, "source": source })),
            ("blocked", json!({ "tenant": "acme", "priority": 8, "tier": "gold" })),
            ("done", json!({ "tenant": "bolt", "priority": 7, "tier": "gold", "grace": "1.5s" })),
            ("limited", json!({ "tenant": "cork", "priority": 6 })),
            ("timed", json!({ "tenant": "dune", "labels": { "a": "b" } })),
            ("deleted", json!({ "tenant": "echo", "priority": -1 })),
        ] {
            let body = json!({ "id": id, "context": context });
            retries.push(self.write(201, "POST ~/instances", &body));
        }
        let add = json!({ "event": "add", "data": { "sku": "tea", "qty": 3 } });
        retries.push(self.propose(200, "running", &add));
        retries.push(self.propose(409, "running", &add));
        retries.push(self.propose(200, "running", &json!({ "event": "audit.seen" })));
        self.propose(200, "timed", &json!({ "to": "Delayed" }));
        quorate_e2e::wait_until("the timer fires", || {
            self.read("~/instances/timed").response["state"] == "Parked"
        })
        .unwrap();
        self.define(201, 2);
        self.write_without_body("POST ~/migration");

        let take = json!({ "state": "Queued", "event": "start", "max": 2 });
        let taken = self.write(200, "POST ~/take", &take);
        let jobs = taken.response["instances"].clone();
        assert_eq!((&jobs[0]["id"], &jobs[1]["id"]), (&json!("running"), &json!("done")));
        retries.push(taken);
        self.propose(
            200,
            "done",
            &json!({ "event": "pay", "expect": { "lease": jobs[1]["lease"] } }),
        );
        self.propose(200, "deleted", &json!({ "to": "Cancelled", "force": "a duplicate" }));
        retries.push(self.write_without_body("DELETE ~/instances/deleted"));

        let steps = json!({ "steps": [
            { "machine": machine, "id": "imported", "state": "Waiting",
              "context": { "tenant": "fern" }, "original_time_ms": 1_000_000_000_000u64 },
            { "machine": machine, "id": "upserted", "event": "add", "data": { "sku": "jam" },
              "create": true, "context": { "tenant": "gale", "tier": "gold" } },
        ] });
        retries.push(self.write(200, "POST /v1/transactions", &steps));

        let session = format!("{:0>32}", hex::encode(machine));
        let open = Request::new("POST /v1/sessions");
        self.expect(200, open.body("application/json", json!({ "id": session }).to_string()));
        // Lines for one instance share a log entry.
        let lines = (1..=3).map(|number| {
            let line = json!({
                "machine": machine, "id": "limited", "event": "add",
                "data": { "sku": format!("sku{number}") }, "request": format!("{session}:{number}"),
            });
            format!("{line}\n")
        });
        let batch = Request::new("POST /v1/proposals");
        retries.push(self.expect(200, batch.body("application/x-ndjson", lines.collect())));

        let bulk = self.write(200, "POST ~/bulk", &bulk(&Value::Null, 2));
        let bulk_cursor = bulk.response["cursor"].clone();
        assert!(bulk_cursor.is_string(), "{bulk:?}");
        retries.push(bulk);
        Receipts { retries, lease: jobs[0]["lease"].clone(), bulk_cursor }
    }

    fn write_without_body(&self, line: &str) -> Exchange {
        self.expect(200, self.keyed(line))
    }

    /// Reads the state, also with cursors and positions, and retries writes. Changes nothing.
    pub(super) fn observe(&self, receipts: &Receipts) -> Vec<Exchange> {
        let first_page = self.read("~/instances?limit=2");
        let cursor = first_page.response["cursor"].as_str().unwrap();
        let watch = self.read(&format!("/v1/watch?machine={}&from=oldest", self.machine));
        let position = watch.response[0]["position"].as_str().unwrap();
        let paths = [
            "~?version=1",
            "~",
            "~/count",
            "~/count?where=ctx.tenant%3D%3D%27acme%27",
            "~/instances?context=true",
            "~/instances?state=Queued",
            "~/instances?where=ctx.tenant%3D%3D%27acme%27",
            &format!("~/instances?limit=2&cursor={cursor}"),
            "~/instances/running",
            "~/instances/running/history?from=2",
            "~/histories",
            &format!("~/instances/timed/wait?state=Delayed&from={position}"),
            &format!("/v1/watch?machine={}&from={position}", self.machine),
        ];
        let mut exchanges = Vec::from(paths.map(|path| self.read(path)));
        exchanges.extend([first_page, watch]);
        for exchange in &mut exchanges {
            // Lists and counts give the present end of the feed.
            exchange.response.as_object_mut().map(|page| page.remove("position"));
        }
        exchanges.extend(receipts.retries.iter().cloned());
        exchanges
    }

    /// Writes whose outcomes depend on the indexes, limits, leases and hashes in the state.
    pub(super) fn proceed(&self, receipts: &Receipts) -> Vec<Exchange> {
        let take = json!({ "state": "Queued", "event": "start", "max": 9 });
        let with_lease = |event| json!({ "event": event, "expect": { "lease": receipts.lease } });
        let etag = &self.read("~/instances/timed").response["etag"];
        let resume = json!({ "event": "resume", "expect": { "etag": etag } });
        let mut exchanges = vec![
            self.define(200, 2),
            self.write(200, "POST ~/bulk", &bulk(&receipts.bulk_cursor, 100)),
            self.write(200, "POST ~/take", &take),
            self.propose(409, "limited", &json!({ "event": "start" })),
            self.propose(200, "running", &with_lease("pay")),
            self.propose(200, "running", &with_lease("ship")),
            self.propose(409, "running", &with_lease("ship")),
            self.propose(200, "timed", &resume),
            self.write(200, "POST ~/take", &take),
            self.read("~/count"),
        ];
        exchanges.iter_mut().for_each(|exchange| forget(&mut exchange.response, &VOLATILE));
        exchanges
    }
}

fn bulk(cursor: &Value, limit: u32) -> Value {
    json!({
        "state": "Queued", "event": "add", "data": { "sku": "gift" },
        "limit": limit, "cursor": cursor,
    })
}
