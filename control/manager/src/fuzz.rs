//! Fuzzes what nodes send to managers (`fuzz/rpc.rs`). The fuzzer of the API is in
//! `control/api/src/tests/fuzz.rs`. Both pass each change to a swarm in memory
//! (`tests/fake-swarm/src/lib.rs`), which checks, applies, plans and assigns, and then checks its invariants
//! (`tests/fake-swarm/src/invariants.rs`).

mod rpc;
mod samples;
