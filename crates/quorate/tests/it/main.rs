//! The library as an application uses it: real threads, real sockets, real files.

mod attacker;
mod backups;
mod bootstrap;
mod cluster;
mod damage;
mod failures;
mod hostile;
mod keys;
mod leadership;
mod leases;
mod members;
mod proposals;
mod recovery;
mod restored;
mod snapshots;
mod versions;
