//! Tests with real processes, for faults that only real signals, files and sockets can show.

#[path = "../../../crates/quorate/tests/it/attacker.rs"]
mod attacker;
mod calm;
mod clients;
mod clock;
mod console;
mod copies;
mod disk;
mod failover;
mod faults;
mod history;
mod hostile;
mod import;
mod judge;
mod keys;
mod kill;
mod load;
mod mixed;
mod net;
mod operations;
mod proxy;
mod queue;
mod random;
mod retries;
mod shared;
mod slow_link;
mod stale;
mod watch;
