//! The first release of the service, for the test of the upgrade. It has feature level 1, and cannot
//! decode `CompareAndSwap`.

#[path = "../../src/api.rs"]
mod api;
#[path = "../../src/cli.rs"]
mod cli;
#[path = "../../src/state.rs"]
mod current;

mod state {
    use std::io;

    use quorate::{Context, Json, OnDisk, Snapshot, StateMachine};
    use serde::{Deserialize, Serialize};

    use crate::current;

    pub(crate) struct Kv(current::Kv);

    #[derive(Serialize, Deserialize)]
    pub(crate) struct Command {
        pub(crate) key: String,
        pub(crate) change: Change,
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) enum Change {
        Put(String),
        Delete,
    }

    impl Kv {
        pub(crate) fn new(store: impl quorate_store::Store, cache_bytes: u64) -> Kv {
            Kv(current::Kv::new(store, cache_bytes))
        }

        pub(crate) fn view(&self) -> current::Kv {
            self.0.view()
        }
    }

    impl StateMachine for Kv {
        type Command = Json<Command>;
        type Reply = Json<Option<String>>;

        fn apply(&mut self, context: &Context, Json(command): Json<Command>) -> Self::Reply {
            let change = match command.change {
                Change::Put(value) => current::Change::Put(value),
                Change::Delete => current::Change::Delete,
            };
            self.0.apply(context, Json(current::Command { key: command.key, change }))
        }

        fn snapshot(&self, level: u16) -> Snapshot {
            self.0.snapshot(level)
        }

        fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
            self.0.restore(source)
        }

        fn on_disk(&mut self) -> Option<&mut dyn OnDisk> {
            self.0.on_disk()
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), quorate::BoxError> {
    cli::run().await
}
