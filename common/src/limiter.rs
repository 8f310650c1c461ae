//! Shares a limited number of permits among clients, so that no client can lock the others out. A permit
//! represents an open connection or a pending query. All listeners of the agent use this module.
//!
//! In reading order:
//! - [`core::client_address`] groups addresses into clients and networks.
//! - [`core::eviction`] chooses what to evict when all permits are taken.
//! - [`FairLimiter`] applies these rules to async tasks, which end when their permit is evicted.

pub(crate) mod core;
mod permits;

pub use self::core::client_address::Source;
pub use self::core::eviction::{Limits, Table};
pub use permits::{FairLimiter, FairPermit};
