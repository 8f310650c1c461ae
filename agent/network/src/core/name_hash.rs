//! The hash that turns ids and names into numbers for the data plane.

use ring::digest;

/// Returns the first 8 bytes, big-endian, of the text's SHA-256 (FIPS 180-4). All nodes of all versions must
/// compute the same hash.
pub fn hash64(text: &str) -> u64 {
    let digest = digest::digest(&digest::SHA256, text.as_bytes());
    let bytes = digest.as_ref().iter().take(8);
    bytes.fold(0, |hash, &byte| (hash << 8) | u64::from(byte))
}
