//! Tests whole nodes in a simulated network. Covers leases under faults, the detection of dead nodes, and key
//! rotation.

mod calm;
mod chaos;
mod failure_detection;
mod keys;
mod large_swarms;
mod leases;
mod minority;
mod recovery;
mod sim;
mod unreachable;

/// The seeds for a test. `SKEP_SEEDS` overrides their number, and `SKEP_SEED` sets the first seed.
fn seeds(count: u64) -> impl Iterator<Item = u64> {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse().ok());
    let first: Option<u64> = number("SKEP_SEED");
    let count = number("SKEP_SEEDS").unwrap_or(if first.is_some() { 1 } else { count });
    let first = first.unwrap_or(1);
    first..first + count
}
