//! The rules of a lease for both sides. Times are durations since any fixed moment, by each node's own clock.
//! The clocks need not agree, but their speeds must differ by less than 1 %.

pub mod lease_holder;
pub mod message;
#[cfg(test)]
mod tests;
pub mod witness;
