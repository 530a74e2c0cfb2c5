//! Moves instances: decides a transition with `chart`, and writes all that follows from it.
//!
//! | file | contents |
//! |---|---|
//! | `write` | the one path on which an instance is created, moved, migrated or deleted |
//! | `deferred` | delivers deferred events |
//! | `compensation` | takes the steps of a `compensate` state |
//! | `timers` | fires what is overdue in an instance, before anything else may move it |
//! | `propose`, `delete` | carry out commands |
//! | `runs` | creates and cancels children, and takes `onDone` and `onError` |

mod compensation;
mod deferred;
mod delete;
mod propose;
mod runs;
mod timers;
mod write;
pub(crate) use self::propose::Source;
