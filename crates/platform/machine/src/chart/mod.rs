//! The statechart interpreter: computes the [`StateChange`] for a definition, an instance and an
//! event. The interpreter is pure: it reads no storage and changes nothing.
//!
//! | file | contents |
//! |---|---|
//! | `eval` | what a decision depends on |
//! | `fire` | selects the transition for a proposal |
//! | `macrostep` | takes a transition, and those that follow from it |
//! | `change`, `exits` | the result, and its cause |
//! | `payload`, `fields` | the data of an event, and the context of a new or migrated instance |
//! | `limit` | the `limit`s of states |
//! | `running`, `timers`, `repeat` | the timers of an instance, and what they do |

mod change;
mod eval;
mod exits;
pub(crate) mod fields;
mod fire;
mod limit;
mod macrostep;
mod payload;
mod repeat;
mod running;
pub(crate) mod timers;

pub use self::change::StateChange;
pub(crate) use self::change::{ALWAYS, Appended, Cause, Effects, Outgoing, Spawned, started_by};
pub(crate) use self::eval::scope;
pub use self::eval::{EvalContext, Trigger};
pub use self::fire::{Decision, fire};
pub(crate) use self::fire::{check_capacity, fire_event, permit};
pub(crate) use self::limit::{AwaitedLimits, Limit, Occupancy, limit_cost};
pub(crate) use self::macrostep::{EventData, Macrostep, Mode};
pub use self::payload::Payload;
pub(crate) use self::payload::read_object;
pub(crate) use self::running::{RunningTimer, Timers};
pub(crate) use self::timers::Expiry;
