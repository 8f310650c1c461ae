//! Access tokens for the dashboard. `skep ui link` prints a link with a token after the `#`, and the browser
//! sends the token with each request. A token states its expiry time and whether it allows changes. Tokens
//! are signed, and not stored anywhere.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::{digest, hmac};

/// The version of the token format. It is the first byte of each token.
const VERSION: u8 = 1;
const PAYLOAD_LEN: usize = 10;

/// What a token allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The expiry time in Unix seconds.
    pub expires_at: i64,
    pub can_change: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("this link is not valid, or no longer: run 'skep ui link' on a manager for a new one")]
    Invalid,
    #[error("this link has expired: run 'skep ui link' on a manager for a new one")]
    Expired,
}

/// Signs and verifies tokens.
pub struct Key(hmac::Key);

impl Key {
    /// Derives the key from `pem`, a secret that only the managers share.
    pub fn new(pem: &str) -> Key {
        let secret = digest::digest(&digest::SHA256, format!("skep dashboard links\n{pem}").as_bytes());
        Key(hmac::Key::new(hmac::HMAC_SHA256, secret.as_ref()))
    }

    pub fn sign(&self, grant: Grant) -> String {
        let mut token = vec![VERSION, grant.can_change.into()];
        token.extend(grant.expires_at.to_be_bytes());
        let signature = hmac::sign(&self.0, &token);
        token.extend(signature.as_ref());
        URL_SAFE_NO_PAD.encode(token)
    }

    /// Verifies a token. `now` is in Unix seconds.
    ///
    /// # Errors
    /// Fails if the token is invalid or has expired.
    pub fn verify(&self, token: &str, now: i64) -> Result<Grant, TokenError> {
        let bytes = URL_SAFE_NO_PAD.decode(token.trim());
        let bytes = bytes.map_err(|_| TokenError::Invalid)?;
        let (payload, signature) = bytes.split_at_checked(PAYLOAD_LEN).ok_or(TokenError::Invalid)?;
        hmac::verify(&self.0, payload, signature).map_err(|_| TokenError::Invalid)?;
        let [VERSION, can_change, expiry @ ..] = payload else {
            return Err(TokenError::Invalid);
        };
        let expiry = expiry.try_into().map_err(|_| TokenError::Invalid)?;
        let grant = Grant {
            expires_at: i64::from_be_bytes(expiry),
            can_change: *can_change == 1,
        };
        match grant.expires_at > now {
            true => Ok(grant),
            false => Err(TokenError::Expired),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRANT: Grant = Grant {
        expires_at: 1000,
        can_change: false,
    };

    #[test]
    fn token_expires() {
        let key = Key::new("pem");
        let token = key.sign(GRANT);
        assert_eq!(key.verify(&token, 999), Ok(GRANT));
        assert_eq!(key.verify(&format!(" {token}\n"), 999), Ok(GRANT));
        assert_eq!(key.verify(&token, 1000), Err(TokenError::Expired));
    }

    #[test]
    fn forged_token_is_rejected() {
        let key = Key::new("pem");
        let token = key.sign(GRANT);
        let bytes = URL_SAFE_NO_PAD.decode(&token).unwrap();
        for index in 0..bytes.len() {
            let mut forged = bytes.clone();
            forged[index] ^= 1;
            let forged = URL_SAFE_NO_PAD.encode(forged);
            assert_eq!(key.verify(&forged, 0), Err(TokenError::Invalid), "{index}");
        }
        for short in ["", "AQ", "!", &token[..20], &token[..54]] {
            assert_eq!(key.verify(short, 0), Err(TokenError::Invalid), "{short}");
        }
        assert_eq!(Key::new("other").verify(&token, 0), Err(TokenError::Invalid));
    }
}
