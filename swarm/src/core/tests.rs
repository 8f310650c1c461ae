//! Tests that exercise `apply`, the planners and the assignments for nodes together.

mod allow;
mod answers;
mod bytes;
mod catalog;
mod cron;
mod encryption;
mod extremes;
mod gateway;
mod golden;
mod growth;
mod ingress;
mod joining;
mod level;
mod moves;
mod pools;
mod ports;
mod probe_key;
mod properties;
mod script;
mod sequence;
mod updates;
mod volume_backups;
mod volume_copies;
mod volume_records;
mod volumes;
mod world;
