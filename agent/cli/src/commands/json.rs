//! The types that `--format json` prints. They are part of the stable interface, unlike the agent's responses
//! that they are built from. Their comments are user documentation: `tests/json_reference.rs` generates the
//! schema and `docs/reference/json.md` from them.

mod define;
mod gateway;
mod health;
mod host;
mod network;
mod services;
mod volumes;

pub use self::define::list;
pub use self::gateway::*;
pub use self::health::*;
pub use self::host::*;
pub use self::network::*;
pub use self::services::*;
pub use self::volumes::*;
