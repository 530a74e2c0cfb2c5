//! The gRPC interface.

mod admission;
