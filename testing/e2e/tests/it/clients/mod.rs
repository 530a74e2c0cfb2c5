//! The Rust, Python and TypeScript clients behave alike. See `clients/README.md`.

/// Runs each of these functions as two tests: one with the Rust client, and one with all others.
macro_rules! for_all_clients {
    ($($check:ident),+ $(,)?) => {
        mod rust {
            $(#[test]
            fn $check() {
                super::$check(&["rust"]);
            })+
        }

        mod others {
            $(#[test]
            #[ignore = "needs the Python and TypeScript clients; see .ci/install-tools"]
            fn $check() {
                super::$check(&crate::clients::harness::driver::other_clients());
            })+
        }
    };
}

mod faults;
mod harness;
mod operations;
mod retries;
mod sessions;
mod sharing;
mod waits;
mod watch;
mod workers;
