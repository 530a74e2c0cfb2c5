//! The syntax tree and the checker's helpers, for converters from other languages. A converter
//! rewrites the tree, so it keeps the order of the source and can report positions in it.

pub use crate::check::schema::keys::{SCHEDULE_KEYS, is_effect};
pub use crate::expr::field::is_identifier;
pub use crate::foundation::duration::{duration_ms, format_duration};
pub use crate::foundation::names::{SEND_REJECTED_EVENT, check_state_name};
pub use crate::syntax::canonical::canonical;
pub use crate::syntax::diagnostic::Report;
pub use crate::syntax::json::read as read_json;
pub use crate::syntax::members::{find, object};
pub use crate::syntax::pretty::pretty;
pub use crate::syntax::toml::read as read_toml;
pub use crate::syntax::tree::{Item, Member, Value};
pub use crate::syntax::wording::join;

/// Checks the keys and values of a definition, and adds what is wrong with them to `report`.
pub fn check_tree(root: &Item, report: &mut Report) {
    crate::check::read::document::draft(root, report);
}
