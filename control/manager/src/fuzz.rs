//! Fuzzes what nodes send to managers (`fuzz/rpc.rs`). The fuzzer of the API is in `api/tests/fuzz.rs`. Both pass each change to a
//! swarm in memory (`fuzz/world.rs`), which checks, applies, plans and assigns, and then checks its invariants (`fuzz/invariants.rs`).

mod rpc;
mod samples;
