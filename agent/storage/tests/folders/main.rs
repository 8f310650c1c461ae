//! Copies real directories on dedicated file systems, and checks the result with rsync and find. Needs root.
#![cfg(test)]

mod backups;
mod disk;
mod failures;
mod file_types;
mod passes;
mod random;
mod replication;
mod session;
mod traced;
