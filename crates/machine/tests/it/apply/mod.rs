//! The effect of commands.

mod bounds;
pub(crate) mod contexts;
mod edge_cases;
mod fire;
mod indexes;
mod json_features;
mod metering;
mod migration;
mod registry;
mod rejections;
mod signed;
mod take;
