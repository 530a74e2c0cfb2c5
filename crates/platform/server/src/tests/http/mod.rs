//! The HTTP interface.

mod admin;
mod feed;
mod machines;
mod protocol;
