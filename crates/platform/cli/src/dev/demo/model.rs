//! The machines of the demo, and how their simulated users behave.

use fastrand::Rng;
use serde_json::{Value, json};

/// A machine with its traffic. Every state that is not final must have a [`Wait`], a task or a
/// timer, and every final state a `retain`, so that the number of instances stays bounded.
pub(super) struct Model {
    pub(super) machine: &'static str,
    /// The definitions of version 1, 2 and so on. The past is imported into version 1.
    pub(super) versions: &'static [&'static str],
    pub(super) id_prefix: &'static str,
    /// The mean time between two new instances, in milliseconds.
    pub(super) arrival_ms: u32,
    /// How many instances are in each state at the start.
    pub(super) past: &'static [(&'static str, u32)],
    pub(super) context: fn(&mut Rng) -> Value,
    pub(super) waits: &'static [Wait],
}

/// How instances leave a state: its path, the mean time in it in seconds, and the events with their
/// shares in percent. The times are exponentially distributed, so what happens next depends only on
/// the state, and the simulation has nothing to save.
pub(super) struct Wait(pub(super) &'static str, pub(super) u32, &'static [(&'static str, u32)]);

pub(super) const ORDERS: &str = "shop_order";
pub(super) const EMAILS: &str = "email_job";
/// The order whose charge fails. Other orders are charged within seconds, so the console marks the
/// state as stuck after its minimum of 30 seconds.
pub(super) const STUCK_ORDER: &str = "ord-stuck";

pub(super) const MODELS: &[Model] = &[
    Model {
        machine: ORDERS,
        versions: &[include_str!("machines/shop_order.toml")],
        id_prefix: "ord",
        arrival_ms: 4_000,
        past: &[
            ("AwaitingPayment", 6),
            ("FraudReview", 4),
            ("Fulfillment.Picking", 18),
            ("Fulfillment.Backordered", 70),
            ("Fulfillment.Packing", 9),
            ("OutForDelivery", 32),
        ],
        context: |rng| {
            let items = rng.u32(1..=24);
            json!({
                "customer": person(rng),
                "store": pick(rng, &["Central", "Central", "Harbor", "Westend"]),
                "items": items,
                "total_cents": 299 + items * rng.u32(150..600),
            })
        },
        waits: &[
            Wait("AwaitingPayment", 25, &[("pay", 97), ("cancel", 3)]),
            Wait("FraudReview", 150, &[("approve", 80), ("decline", 20)]),
            Wait("Fulfillment.Picking", 70, &[("picked", 72), ("out_of_stock", 28)]),
            // The bottleneck.
            Wait("Fulfillment.Backordered", 1_500, &[("restock", 85), ("cancel", 15)]),
            Wait("Fulfillment.Packing", 40, &[("dispatch", 100)]),
            Wait("OutForDelivery", 150, &[("deliver", 95), ("nobody_home", 5)]),
        ],
    },
    Model {
        machine: EMAILS,
        versions: &[include_str!("machines/email_job.toml")],
        id_prefix: "mail",
        arrival_ms: 3_000,
        past: &[],
        context: |rng| {
            let (template, priority) =
                pick(rng, &[("receipt", 5), ("tracking", 5), ("newsletter", 0)]);
            json!({"recipient": email(rng), "template": template, "priority": priority})
        },
        waits: &[],
    },
    Model {
        machine: "shop_subscription",
        versions: &[include_str!("machines/shop_subscription.toml")],
        id_prefix: "sub",
        arrival_ms: 40_000,
        past: &[("Trial", 12), ("Active", 36)],
        context: |rng| json!({"email": email(rng), "plan": pick(rng, &["basic", "family"])}),
        waits: &[
            Wait("Trial", 240, &[("subscribe", 100)]),
            Wait("Billing.Charging", 10, &[("invoice.paid", 80), ("invoice.failed", 20)]),
            Wait("Active", 1_800, &[("cancel", 70), ("terminate", 30)]),
        ],
    },
    Model {
        machine: "support_ticket",
        versions: &[
            include_str!("machines/support_ticket-1.toml"),
            include_str!("machines/support_ticket-2.toml"),
        ],
        id_prefix: "ticket",
        arrival_ms: 30_000,
        past: &[("New", 5), ("Open", 14), ("WaitingForCustomer", 12), ("Escalated", 5)],
        context: |rng| {
            let subjects = ["Missing article", "Late delivery", "Charged twice", "Wrong address"];
            json!({"subject": pick(rng, &subjects)})
        },
        waits: &[
            Wait("New", 90, &[("assign", 100)]),
            Wait("Open", 240, &[("solve", 55), ("ask", 35), ("escalate", 10)]),
            Wait("WaitingForCustomer", 600, &[("reply", 100)]),
            Wait("Escalated", 900, &[("solve", 100)]),
        ],
    },
];

impl Model {
    pub(super) fn wait_in(&self, state: &str) -> Option<&'static Wait> {
        self.waits.iter().find(|wait| wait.0 == state)
    }
}

impl Wait {
    /// Draws the next event, with its data or `null`.
    pub(super) fn event(&self, rng: &mut Rng) -> (&'static str, Value) {
        let mut rest = rng.u32(..100);
        let mut chosen = "";
        for (event, share) in self.2 {
            chosen = event;
            let Some(smaller) = rest.checked_sub(*share) else { break };
            rest = smaller;
        }
        (chosen, data(self.0, chosen, rng))
    }
}

fn data(state: &str, event: &str, rng: &mut Rng) -> Value {
    match (state, event) {
        (_, "pay") => json!({
            "method": pick(rng, &["card", "card", "wallet", "invoice"]),
            "risk": rng.u32(..100),
        }),
        ("AwaitingPayment", "cancel") => json!({"reason": "changed my mind"}),
        ("Fulfillment.Backordered", "cancel") => json!({"reason": "takes too long"}),
        (_, "out_of_stock") => {
            json!({"article": pick(rng, &["oat milk", "oat milk", "avocados", "sourdough bread"])})
        }
        (_, "dispatch") => json!({"courier": pick(rng, FIRST_NAMES)}),
        (_, "assign") => json!({"agent": pick(rng, FIRST_NAMES)}),
        _ => Value::Null,
    }
}

const FIRST_NAMES: &[&str] =
    &["Amara", "Ben", "Chloe", "Diego", "Elif", "Hana", "Ivan", "Leila", "Noah", "Priya", "Wei"];
const LAST_NAMES: &[&str] =
    &["Berg", "Costa", "Dubois", "Haddad", "Kim", "Novak", "Okafor", "Rossi", "Singh", "Tanaka"];

fn person(rng: &mut Rng) -> String {
    format!("{} {}", pick(rng, FIRST_NAMES), pick(rng, LAST_NAMES))
}

fn email(rng: &mut Rng) -> String {
    format!("{}@example.com", person(rng).to_lowercase().replace(' ', "."))
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}
