//! The effect of commands.

mod actions;
mod bounds;
pub(crate) mod bulk;
mod concurrency;
pub(crate) mod contexts;
mod create_if_missing;
mod data;
mod edge_cases;
mod fire;
mod groups;
mod import;
mod indexes;
mod json_features;
mod metering;
mod migration;
mod paths;
mod preconditions;
mod registry;
mod rejections;
mod repeating_timers;
mod retries;
mod signed;
mod statecharts;
mod timers;
