//! Chooses the cryptography of all TLS connections.

use rustls::crypto::CryptoProvider;

/// Returns rustls' provider for ring. The other crates use ring too, and `deny.toml` bans a second library.
#[expect(deprecated, reason = "ring has no post-quantum key exchange")]
pub fn crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
