//! The whole replicated state, and the
//! [`StateMachine`](quorate_replica::state_machine::StateMachine) that changes it.
//!
//! | file | contents |
//! |---|---|
//! | `command`, `reply`, `codec` | what enters and leaves the log, and its encoding |
//! | `dispatch` | passes each command to its feature |
//! | `transaction` | applies several steps atomically |
//! | `clock` | applies entries at the time of the test clock, and advances it |
//! | `checkpoint` | saves and loads the metadata of all features |
//! | `view` | the queries |
//! | `registry` | the state machine, and its observers |

mod checkpoint;
mod clock;
mod codec;
mod command;
mod dispatch;
mod registry;
mod reply;
mod transaction;
mod view;

pub use self::checkpoint::snapshot_totals;
pub use self::command::{Command, MAX_TRANSACTION_STEPS};
pub use self::registry::check_deployment;
pub use self::registry::{ApplyObserver, MAX_FEATURE_LEVEL, Registry, StateObserver};
pub use self::reply::{Reply, TableChanged, Transacted};
pub use self::view::{FinalOutcome, View};
