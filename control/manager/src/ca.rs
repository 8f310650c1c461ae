//! The certificate authority. `ca/authority.rs` signs certificates and sets their lifetime. `ca/token.rs`
//! defines the format of join tokens, and `ca/token_auth.rs` checks them. `ca/unlock_key.rs` handles the
//! unlock key, and `ca/identity.rs` stores a node's certificate and key. `ca/dashboard_cert.rs` creates the
//! dashboard's certificate.

pub mod authority;
pub mod commit_proof;
pub mod dashboard_cert;
pub mod identity;
pub mod subject;
pub mod token;
pub mod token_auth;
pub mod unlock_key;

pub use authority::AuthorityError;
pub use identity::{Identity, IdentityError};
pub use unlock_key::{InvalidKey, UnlockKey};
