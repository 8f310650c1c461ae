//! Tools for tests that one seed drives: random numbers ([`SeededRng`]), a runner for seeds that keeps totals
//! ([`search()`]), a simulated disk ([`SimDisk`]), and a [`scheduler`] for threads on a simulated clock. Also
//! chooses ports for test servers ([`free_address`]). Only tests depend on this crate.
//! `docs/contributing/testing.md` describes the tests.

mod disk;
mod port;
mod rng;
pub mod scheduler;
mod search;

pub use disk::image::{Crash, Image};
pub use disk::{Failure, Fault, SimDisk, SimFile};
pub use port::free_address;
pub use rng::SeededRng;
pub use search::{search, totals_dir};
