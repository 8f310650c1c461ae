//! The certificate authority. `ca/authority.rs` signs certificates and says how long they last. `ca/token.rs`
//! has the format of join tokens, and `ca/invitation.rs` says which are valid. `ca/lock.rs` has the unlock
//! key, and `ca/identity.rs` a node's own files. `ca/web.rs` makes the live page's certificate.

pub mod authority;
pub mod identity;
pub mod invitation;
pub mod lock;
pub mod names;
pub mod proof;
pub mod token;
pub mod web;

pub use authority::{Authority, AuthorityError};
pub use identity::{Identity, IdentityError};
pub use lock::{InvalidKey, UnlockKey};
