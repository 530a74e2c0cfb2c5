//! Compares limits with a brute-force model, while random versions change the
//! indexes and the limits.

use std::collections::BTreeMap;

use fastrand::Rng;
use quorate_machine::{Command, Limits, MigrateCommand, Registry, Reply};
use quorate_replica::state_machine::StateMachine;
use quorate_store::{MemoryStore, Reader};
use serde_json::{Map, Value, json};

use crate::support::{Driver, propose};

const IDS: u32 = 150;
const STEPS: usize = 500;

/// What one version declares.
#[derive(Clone, Default)]
struct Config {
    indexes: Vec<&'static str>,
    limit: Option<(usize, Option<&'static str>)>,
    has_fallback: bool,
    moves_tenant: bool,
    has_topic: bool,
}

impl Config {
    fn random(rng: &mut Rng) -> Config {
        let has_topic = rng.u8(..5) > 0;
        let fields = ["tenant", "customer", "topic"].into_iter().take(2 + usize::from(has_topic));
        let per = [None, Some("tenant"), Some("tenant"), Some("tenant"), Some("rank")];
        Config {
            indexes: fields.filter(|_| rng.bool()).collect(),
            limit: (rng.u8(..6) > 0).then(|| (rng.usize(1..4), per[rng.usize(..5)])),
            has_fallback: rng.u8(..8) == 0,
            moves_tenant: rng.u8(..8) == 0,
            has_topic,
        }
    }

    fn text(&self, version: usize) -> String {
        let mut text = format!(
            "format = 1\nmachine = 'm'\nversion = {version}\ninitial = 'Queued'
            context.tenant = {{ type = 'string' }}
            context.customer = {{ type = 'int', optional = true }}
            context.rank = {{ type = 'int', optional = true }}
            events.edit.payload.tenant = {{ type = 'string' }}
            events.edit.payload.customer = {{ type = 'int', optional = true }}
            events.edit.payload.rank = {{ type = 'int', optional = true }}
            states.Queued.on.cancel = 'Done'
            states.Running.on = {{ finish = 'Done', retry = 'Queued', bury = 'Dead' }}
            states.Dead.on.retry = 'Queued'
            states.Done.type = 'final'
            [states.Queued.on.edit]
            target = 'Queued'
            assign = {{ tenant = 'event.tenant', customer = 'event.customer', rank = 'event.rank' }}"
        );
        let mut add = |line: String| text.insert_str(0, &format!("{line}\n"));
        let indexes: Vec<_> = self.indexes.iter().map(|field| format!("ctx.{field}")).collect();
        add(format!("indexes = {indexes:?}"));
        if let Some((max, per)) = self.limit {
            let per = per.map(|per| format!(", per = 'ctx.{per}'")).unwrap_or_default();
            add(format!("states.Running.limit = {{ max = {max}{per} }}"));
        }
        if self.has_topic {
            add("context.topic = { type = 'bool', default = false }".to_owned());
        }
        let assign = if self.moves_tenant { ", assign.tenant = '\"t1\"'" } else { "" };
        let fallback = if self.has_fallback { ", 'Dead'" } else { "" };
        add(format!(
            "states.Queued.on.start = [{{ target = 'Running', guard = 'true'{assign} }}{fallback}]"
        ));
        text
    }
}

#[derive(Clone)]
struct Job {
    version: usize,
    state: String,
    context: Map<String, Value>,
}

impl Job {
    fn get(&self, field: &str) -> &Value {
        self.context.get(field).unwrap_or(&Value::Null)
    }
}

struct World {
    rng: Rng,
    store: MemoryStore,
    driver: Driver,
    /// By version, starting with a version 0 that declares nothing.
    configs: Vec<Config>,
    jobs: BTreeMap<String, Job>,
}

fn open(store: &MemoryStore) -> Driver {
    Driver::with_store(store, Limits { max_instances_per_build_step: 16, ..Limits::default() })
}

impl World {
    fn newest(&self) -> &Config {
        self.configs.last().unwrap()
    }

    fn define(&mut self) {
        let config = Config::random(&mut self.rng);
        let version = self.configs.len();
        assert_eq!(self.driver.define(&config.text(version)), format!("m {version}: new"));
        self.configs.push(config);
    }

    /// Copies an instance from the registry.
    fn observe(&mut self, id: &str) {
        let Ok(found) = self.driver.registry.instance("m", id) else {
            return drop(self.jobs.remove(id));
        };
        let version = usize::try_from(found.version).unwrap();
        let job = Job { version, state: found.state, context: found.context };
        self.jobs.insert(id.to_owned(), job);
    }

    fn random_fields(&mut self) -> Map<String, Value> {
        // The last tenant's name is too long for a key.
        let tenant = ["t1", "t1", "t1", "t", "t2", &"t".repeat(50)][self.rng.usize(..6)].to_owned();
        let mut fields = Map::from_iter([("tenant".to_owned(), json!(tenant))]);
        for (name, range) in [("customer", 0..30), ("rank", -2..3)] {
            if self.rng.u8(..8) > 0 {
                fields.insert(name.to_owned(), json!(self.rng.i64(range)));
            }
        }
        fields
    }

    fn random_step(&mut self, id: &str) -> Command {
        let mut fields = self.random_fields();
        let Some(job) = self.jobs.get(id) else {
            fields.extend(self.newest().has_topic.then(|| ("topic".into(), json!(id.len() == 2))));
            let context = Some(Value::Object(fields).to_string());
            return Command::Create { machine: "m".into(), id: id.into(), context };
        };
        let edit = format!("edit data={}", Value::Object(fields));
        let events = match job.state.as_str() {
            "Queued" => [&*edit, &*edit, "start", "!Running"],
            "Running" => ["finish", "retry", "retry", "bury"],
            _ => ["retry", "retry", "!Queued", "!Queued"],
        };
        propose(&format!("m/{id} {}", events[self.rng.usize(..4)]))
    }

    fn can_start(&self, job: &Job) -> bool {
        let config = &self.configs[job.version];
        let Some((max, per)) = config.limit.filter(|_| !config.has_fallback) else { return true };
        let moved = json!("t1");
        let group = per
            .map(|per| if config.moves_tenant && per == "tenant" { &moved } else { job.get(per) });
        let counts = |other: &&Job| {
            let per = self.configs[other.version].limit.and_then(|(_, per)| per);
            other.state == "Running" && (group.is_none() || per.map(|it| other.get(it)) == group)
        };
        self.jobs.values().filter(counts).count() < max
    }

    /// Tries to start a job, and returns whether a limit has refused it.
    fn check_limit(&mut self) -> bool {
        let queued: Vec<_> = self.jobs.iter().filter(|(_, job)| job.state == "Queued").collect();
        let Some((id, job)) = self.rng.choice(queued) else { return false };
        let id = id.clone();
        let can_start = self.can_start(job);
        let reply = self.driver.apply(&propose(&format!("m/{id} start")));
        assert_eq!(matches!(reply, Reply::Committed(_)), can_start, "{reply:?}");
        self.observe(&id);
        !can_start
    }

    fn change_some(&mut self) {
        let running = self.jobs.iter().filter(|(_, job)| job.state == "Running");
        let running = self.rng.choice(running.map(|(id, _)| id.clone()).collect::<Vec<_>>());
        let mut ids: Vec<_> =
            (0..3).map(|_| self.rng.u32(..IDS).to_string()).chain(running).collect();
        ids.sort();
        ids.dedup();
        let steps = ids.iter().map(|id| self.random_step(id)).collect();
        self.driver.apply(&Command::Transact(steps));
        ids.iter().for_each(|id| self.observe(id));
    }

    fn delete(&mut self, id: &str) {
        self.driver.delete("m", id, true);
        self.observe(id);
    }
}

#[test]
#[ignore = "needs a long run"]
fn limits_match_a_brute_force_model() {
    let seeds = 2 * u64::from(crate::scale());
    let mut refused = 0;
    for seed in 0..seeds {
        println!("seed {seed}");
        let store = MemoryStore::new();
        let driver = open(&store);
        let rng = Rng::with_seed(seed);
        let configs = vec![Config::default()];
        let jobs = BTreeMap::new();
        let mut world = World { rng, store, driver, configs, jobs };
        world.define();
        for _ in 0..STEPS {
            match world.rng.u8(..100) {
                0..2 => world.define(),
                2 => {
                    world.driver.apply(&Command::Migrate(MigrateCommand::new("m")));
                    (0..IDS).for_each(|id| world.observe(&id.to_string()));
                }
                3 => {
                    world.driver.checkpoint();
                    world.driver.registry = open(&world.store).registry;
                }
                4..8 => {
                    let id = world.rng.u32(..IDS).to_string();
                    world.delete(&id);
                }
                8..28 => world.driver.wake(),
                28..45 => refused += u32::from(world.check_limit()),
                _ => world.change_some(),
            }
        }
        // Without instances, no entry of any generation is left, and none counts as used.
        (0..IDS).for_each(|id| world.delete(&id.to_string()));
        world.driver.fire_timeouts();
        world.driver.apply(&Command::Drop { machine: "m".into(), force: true });
        world.driver.checkpoint();
        assert_eq!(world.store.range(&[7], &[8]).count(), 0);
        assert_eq!(
            world.driver.registry.storage_usage().used_bytes,
            Registry::new().storage_usage().used_bytes
        );
        assert!(world.driver.registry.wake_at_ms().is_none());
    }
    assert!(refused > 0);
}
