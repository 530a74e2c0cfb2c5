//! Draws the commands about principals, storage and time.

use std::sync::LazyLock;

use quorate_api::signed::PURPOSE;
use quorate_machine::{
    AccessChange, ClockCommand, Command, Hash, Principal, PublicKey, Requester, SignedProposal,
    StorageChange,
};
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::json;

use super::{Draft, SHORT_FEED_BYTES};
use crate::definitions::chart::EVENTS;
use crate::definitions::{ROLE, zones};

pub(crate) const PRINCIPALS: [&str; 2] = ["ann", "bob"];
const CLUSTER_ID: &str = "swarm";

static KEY_PAIR: LazyLock<Ed25519KeyPair> =
    LazyLock::new(|| Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("any seed is valid"));

fn public_key() -> PublicKey {
    let bytes = KEY_PAIR.public_key().as_ref().try_into().expect("an Ed25519 key has 32 bytes");
    PublicKey { bytes, cluster: CLUSTER_ID.to_owned() }
}

/// # Principals
impl Draft<'_> {
    fn principal(&mut self) -> String {
        self.one_of(&PRINCIPALS).to_owned()
    }

    pub(super) fn add_principal(&mut self) -> AccessChange {
        let name = self.principal();
        let roles = [self.one_of(&["operator", "proposer"]), self.one_of(&["reader", ROLE])];
        let principal = Principal {
            token: self.maybe(500, |_| Hash::of(&[name.as_bytes()])),
            grants: roles.map(|role| role.parse().expect("the role is valid")).into(),
            key: self.maybe(800, |_| public_key()),
            expires_ms: self.maybe(100, |it| it.now_ms.saturating_add(it.milliseconds())),
        };
        AccessChange::Add { name, principal }
    }

    pub(super) fn revoke_principal(&mut self) -> AccessChange {
        AccessChange::Revoke { name: self.principal() }
    }

    pub(super) fn set_key(&mut self) -> AccessChange {
        AccessChange::Key { name: self.principal(), key: self.maybe(700, |_| public_key()) }
    }

    pub(super) fn access_by(&mut self) -> Command {
        let change = self.one_of(&[Self::add_principal, Self::revoke_principal, Self::set_key]);
        let name = self.maybe(700, Self::principal);
        let token = name.as_ref().and_then(|name| self.view.principals().get(name)?.token);
        let requester = Requester { name, token, has_static_operator: self.rng.chance(500) };
        Command::AccessBy { change: change(self), requester }
    }

    pub(super) fn signed(&mut self) -> Command {
        let text = json!({
            "purpose": PURPOSE,
            "cluster": CLUSTER_ID,
            "by": self.principal(),
            "machine": self.subject.machine,
            "id": self.subject.id,
            "proposal": {
                "event": self.one_of(&EVENTS),
                "create": self.rng.chance(300),
                "expect": self.maybe(200, |it| json!({ "state": it.state() })),
            },
            "key": "k",
            // With a coarse time, some texts repeat.
            "until_ms": self.now_ms.next_multiple_of(20_000),
        })
        .to_string();
        let signature = KEY_PAIR.sign(text.as_bytes());
        let signature = signature.as_ref().try_into().expect("a signature has 64 bytes");
        Command::Signed(SignedProposal { text, signature })
    }
}

/// # The test clock
impl Draft<'_> {
    /// A run that must keep the log time sends a valid time only when it is too late for that.
    pub(super) fn start_clock(&mut self) -> Command {
        let time_ms = if self.setup.has_test_clock || self.view.instances() > 0 {
            // In the years 2001 and 2096, so before and after the log time.
            self.one_of(&[1_000_000_000_000, 4_000_000_000_000])
        } else {
            self.one_of(&[0, u64::MAX])
        };
        Command::Clock(ClockCommand::Start { time_ms })
    }

    pub(super) fn step_clock(&mut self) -> Command {
        let now_ms = self.view.time_at(self.now_ms);
        let soon_ms = now_ms.saturating_add(self.milliseconds());
        Command::Clock(ClockCommand::Step {
            until_ms: self.one_of(&[now_ms / 2, soon_ms, soon_ms, now_ms + 86_400_000]),
            waits_for_tasks: self.rng.chance(300),
        })
    }
}

/// # Storage and time zones
impl Draft<'_> {
    pub(super) fn configure(&mut self) -> Command {
        let per_mille = if self.setup.has_ledger { 0 } else { 300 };
        if self.setup.is_steady() {
            let bytes = self.one_of(&[1, 2_000, SHORT_FEED_BYTES, SHORT_FEED_BYTES]);
            let feed_max_bytes = (!self.setup.has_ledger).then_some(bytes);
            return Command::Configure(StorageChange {
                feed_max_bytes,
                ..StorageChange::default()
            });
        }
        let nearly_full = self.view.storage_usage().used_bytes + 1_000;
        Command::Configure(StorageChange {
            quota_bytes: self
                .maybe(800, |it| it.one_of(&[0, nearly_full, 1 << 30, 1 << 30, u64::MAX])),
            feed_max_age_ms: self.maybe(per_mille, Self::milliseconds),
            feed_max_bytes: self.maybe(per_mille, |it| it.one_of(&[0, 2_000, 20_000, u64::MAX])),
        })
    }

    pub(super) fn time_zones(&mut self) -> Command {
        let release = self.one_of(&["2026a", "2026b", "2027a"]);
        let name = self.one_of(&["Europe/Berlin", "Europe/Berlin", "Asia/Tokyo"]);
        Command::UpdateTimeZones(zones::time_zones(release, name, self.one_of(&[0, 30, 3_600])))
    }
}
