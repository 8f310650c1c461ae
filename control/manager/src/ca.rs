//! The certificate authority. `ca/authority.rs` signs certificates and sets their lifetime. `ca/token.rs` defines the format of join tokens, and `ca/invitation.rs` checks them. `ca/lock.rs` handles the unlock key, and `ca/identity.rs` stores a node's certificate and key. `ca/web.rs` creates the dashboard's certificate.

pub mod authority;
pub mod identity;
pub mod invitation;
pub mod lock;
pub mod names;
pub mod proof;
pub mod token;
pub mod web;

pub use authority::AuthorityError;
pub use identity::{Identity, IdentityError};
pub use lock::{InvalidKey, UnlockKey};
