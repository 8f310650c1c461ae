//! Reads a TSIG key from BIND's key file, and signs DNS messages with it (RFC 8945).
//!
//! hickory's own signer is not used, because it needs the crate's DNSSEC feature. That feature would also
//! change how the containers' DNS server parses messages.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hickory_proto::ProtoError;
use hickory_proto::op::Message;
use hickory_proto::rr::Name;
use hickory_proto::rr::rdata::tsig::{TSIG, TsigAlgorithm, make_tsig_record, message_tbs};
use ring::hmac;
use serde::{Deserialize, Serialize};

/// The max difference between the clocks of the leader and the server, in seconds (RFC 8945, 10).
const FUDGE_S: u16 = 300;

#[derive(Clone, Serialize, Deserialize)]
pub struct TsigKey {
    name: String,
    algorithm: Algorithm,
    secret: Vec<u8>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Algorithm {
    Sha256,
    Sha384,
    Sha512,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error(r#"expected one key as tsig-keygen prints it: key "NAME" {{ algorithm hmac-sha256; secret "..."; }};"#)]
    Syntax,
    #[error("the algorithm must be hmac-sha256, hmac-sha384 or hmac-sha512")]
    Algorithm,
    #[error("the secret is not in base64")]
    Secret,
}

impl TsigKey {
    /// Parses the output of `tsig-keygen`.
    ///
    /// # Errors
    /// The text is not exactly one key, or its algorithm is not supported.
    pub fn parse(text: &str) -> Result<TsigKey, KeyError> {
        let is_comment = |line: &str| line.starts_with('#') || line.starts_with("//");
        let words: Vec<&str> = text
            .lines()
            .filter(|line| !is_comment(line.trim_start()))
            .flat_map(|line| line.split([' ', '\t', '{', '}', ';', '"']))
            .filter(|word| !word.is_empty())
            .collect();
        let (["key", name, "algorithm", algorithm, "secret", secret]
        | ["key", name, "secret", secret, "algorithm", algorithm]) = words[..]
        else {
            return Err(KeyError::Syntax);
        };
        Name::from_ascii(name).map_err(|_| KeyError::Syntax)?;
        Ok(TsigKey {
            name: name.to_ascii_lowercase(),
            algorithm: match algorithm.to_ascii_lowercase().as_str() {
                "hmac-sha256" => Algorithm::Sha256,
                "hmac-sha384" => Algorithm::Sha384,
                "hmac-sha512" => Algorithm::Sha512,
                _ => return Err(KeyError::Algorithm),
            },
            secret: STANDARD.decode(secret).map_err(|_| KeyError::Secret)?,
        })
    }

    /// Signs a complete message. `now` is in Unix seconds.
    pub(crate) fn sign(&self, message: &mut Message, now: i64) -> Result<(), ProtoError> {
        let (algorithm, mac_algorithm) = match self.algorithm {
            Algorithm::Sha256 => (TsigAlgorithm::HmacSha256, hmac::HMAC_SHA256),
            Algorithm::Sha384 => (TsigAlgorithm::HmacSha384, hmac::HMAC_SHA384),
            Algorithm::Sha512 => (TsigAlgorithm::HmacSha512, hmac::HMAC_SHA512),
        };
        let mut name = Name::from_ascii(&self.name)?;
        name.set_fqdn(true);
        let id = message.metadata.id;
        let time = now.unsigned_abs();
        let unsigned = TSIG::new(algorithm, time, FUDGE_S, Vec::new(), id, None, Vec::new());
        let key = hmac::Key::new(mac_algorithm, &self.secret);
        let mac = hmac::sign(&key, &message_tbs(&*message, &unsigned, &name)?);
        let signed = unsigned.set_mac(mac.as_ref().to_vec());
        message.signature = Some(Box::new(make_tsig_record(name, signed)));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_files_are_parsed() {
        let text = "# for Skep\nkey \"Skep\" {\n\talgorithm hmac-sha512;\n\tsecret \"//8=\";\n};\n";
        let key = TsigKey::parse(text).unwrap();
        assert_eq!((key.name.as_str(), &key.secret[..]), ("skep", &[255, 255][..]));
        let error = |text: &str| TsigKey::parse(text).err();
        assert_eq!(error(&text.replace("sha512", "md5")), Some(KeyError::Algorithm));
        assert_eq!(error(&text.replace("//8=", "?")), Some(KeyError::Secret));
        assert_eq!(error(&text.repeat(2)), Some(KeyError::Syntax));
        assert_eq!(error(""), Some(KeyError::Syntax));
    }
}
