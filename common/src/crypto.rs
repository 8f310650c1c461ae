//! Selects the crypto library for all TLS connections.

use rustls::crypto::CryptoProvider;

/// Returns rustls' provider for ring. Skep uses no other crypto provider (`deny.toml`).
#[expect(
    deprecated,
    reason = "rustls deprecates ring for its lack of post-quantum key exchange"
)]
pub fn crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
