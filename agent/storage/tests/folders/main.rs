//! Copies real folders on file systems of their own, and lets rsync and find judge the result. Needs root.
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
