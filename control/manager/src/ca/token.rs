//! Creates, parses and compares join tokens. As in Swarm, a token is `SWMTKN-1-<SHA-256 of the root
//! certificate>-<16 random bytes>`, with both parts in base 36. Any other text is an "invalid join token".
//! `token_auth.rs` decides which tokens are valid for which role.

use ring::digest::{SHA256, digest};
use subtle::ConstantTimeEq;

const PREFIX: &str = "SWMTKN-1-";
const DIGEST_LEN: usize = 50;
const SECRET_LEN: usize = 25;
const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";

/// A malformed join token. The message is Swarm's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid join token")]
pub struct InvalidToken;

/// The SHA-256 of a root certificate as used in tokens. As in swarmkit, it covers the PEM text.
pub fn root_digest(root_pem: &str) -> [u8; 32] {
    let mut bytes = [0; 32];
    bytes.copy_from_slice(digest(&SHA256, root_pem.as_bytes()).as_ref());
    bytes
}

/// Builds a join token from the root certificate's digest and a secret of 16 random bytes.
pub fn generate(root_pem: &str, random: [u8; 16]) -> String {
    format!(
        "{PREFIX}{}-{}",
        base36(&root_digest(root_pem), DIGEST_LEN),
        base36(&random, SECRET_LEN)
    )
}

/// Replaces the secret of a token, and keeps the digest of the root. Returns `None` if `token` has no secret.
pub fn with_new_secret(token: &str, random: [u8; 16]) -> Option<String> {
    let (front, _) = token.rsplit_once('-')?;
    Some(format!("{front}-{}", base36(&random, SECRET_LEN)))
}

/// Checks the form of a token, and returns its digest of the root certificate.
pub fn parse(text: &str) -> Result<[u8; 32], InvalidToken> {
    let (digest, secret) = text
        .strip_prefix(PREFIX)
        .and_then(|rest| rest.split_once('-'))
        .ok_or(InvalidToken)?;
    if digest.len() != DIGEST_LEN
        || secret.len() != SECRET_LEN
        || !secret.bytes().all(|b| DIGITS.contains(&b))
    {
        return Err(InvalidToken);
    }
    from_base36(digest).ok_or(InvalidToken)
}

/// Compares two tokens in a time that depends only on their lengths.
pub fn constant_time_eq(presented: &str, stored: &str) -> bool {
    presented.as_bytes().ct_eq(stored.as_bytes()).into()
}

/// Big-endian bytes as base 36, padded on the left with zeros.
fn base36(bytes: &[u8], len: usize) -> String {
    let mut number = bytes.to_vec();
    let mut text = vec![b'0'; len];
    for digit in text.iter_mut().rev() {
        let mut rest = 0u32;
        for byte in number.iter_mut() {
            let value = (rest << 8) | u32::from(*byte);
            *byte = (value / 36) as u8;
            rest = value % 36;
        }
        *digit = DIGITS[rest as usize];
    }
    text.iter().map(|&b| b as char).collect()
}

/// Decodes base 36. Returns `None` for an invalid digit or a number of more than 256 bits.
fn from_base36(text: &str) -> Option<[u8; 32]> {
    let mut number = [0u8; 32];
    for character in text.bytes() {
        let mut carry = DIGITS.iter().position(|&digit| digit == character)? as u32;
        for byte in number.iter_mut().rev() {
            let value = u32::from(*byte) * 36 + carry;
            *byte = value as u8;
            carry = value >> 8;
        }
        if carry != 0 {
            return None;
        }
    }
    Some(number)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn token_has_swarm_format_and_root_digest() {
        let token = generate("root", [255; 16]);
        assert_eq!(token.len(), "SWMTKN-1-".len() + 50 + 1 + 25);
        assert_eq!(parse(&token).unwrap(), root_digest("root"));
        // 2^128 - 1 in base 36.
        assert!(token.ends_with("-f5lxx1zz5pnorynqglhzmsp33"));
    }

    #[test]
    fn malformed_tokens_are_refused() {
        let token = generate("root", [1; 16]);
        for bad in [
            "",
            "SWMTKN-1-",
            &token[1..],
            &token[..token.len() - 1],
            &token.to_uppercase(),
            &format!("SWMTKN-1-{}-{}", "z".repeat(50), "0".repeat(25)),
        ] {
            assert_eq!(parse(bad), Err(InvalidToken), "{bad}");
        }
    }

    #[test]
    fn comparison_covers_every_byte() {
        let token = generate("root", [1; 16]);
        assert!(constant_time_eq(&token, &token.clone()));
        for position in 0..token.len() {
            let mut other = token.clone().into_bytes();
            other[position] ^= 1;
            assert!(!constant_time_eq(&token, std::str::from_utf8(&other).unwrap()));
        }
    }

    proptest! {
        #[test]
        fn base36_round_trips(bytes in any::<[u8; 32]>()) {
            prop_assert_eq!(from_base36(&base36(&bytes, DIGEST_LEN)), Some(bytes));
        }
    }
}
