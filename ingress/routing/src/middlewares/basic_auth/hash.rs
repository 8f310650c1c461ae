//! Password hashes from `htpasswd` and `openssl passwd`: salted MD5 (`$apr1$`, `$1$`), SHA-1 (`{SHA}`) and
//! bcrypt (`$2y$`).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::Md5;
use sha1::{Digest, Sha1};
use subtle::ConstantTimeEq;

use crate::label_problem::{LabelError, invalid};

/// The highest bcrypt cost. Each step doubles the time of a check, and 14 takes about a second.
const MAX_BCRYPT_COST: u32 = 14;

pub enum Hash {
    Md5 {
        magic: &'static str,
        salt: String,
        hash: String,
    },
    Sha1([u8; 20]),
    Bcrypt(String),
}

impl Hash {
    /// Parses a password hash.
    pub fn new(text: &str) -> Result<Hash, LabelError> {
        if let Some(encoded) = text.strip_prefix("{SHA}") {
            let hash = STANDARD
                .decode(encoded)
                .ok()
                .and_then(|hash| hash.try_into().ok());
            return hash
                .map(Hash::Sha1)
                .ok_or_else(|| invalid!("what follows {{SHA}} is not a SHA-1 hash in base64"));
        }
        for magic in ["$apr1$", "$1$"] {
            if let Some((salt, hash)) = text.strip_prefix(magic).and_then(|rest| rest.split_once('$')) {
                let [salt, hash] = [salt, hash].map(str::to_string);
                return if hash.len() == 22 {
                    Ok(Hash::Md5 { magic, salt, hash })
                } else {
                    Err(invalid!("what follows {magic} is cut off"))
                };
            }
        }
        if text.starts_with("$2") {
            let parts: bcrypt::HashParts =
                text.parse().map_err(|_| invalid!("its bcrypt hash is invalid"))?;
            let cost = parts.get_cost();
            if !(4..=MAX_BCRYPT_COST).contains(&cost) {
                return Err(invalid!(
                    "its bcrypt hash has the cost {cost}; at most {MAX_BCRYPT_COST} is allowed"
                ));
            }
            return Ok(Hash::Bcrypt(text.to_string()));
        }
        Err(match text.starts_with("$$") {
            true => invalid!("is not a password hash: `$$` for `$` is right only in Compose files"),
            false => invalid!(
                "is not a password hash as `htpasswd` writes it. In a Compose file, each `$` must be written `$$`"
            ),
        })
    }

    pub fn verify(&self, password: &[u8]) -> bool {
        match self {
            Hash::Md5 { magic, salt, hash } => md5_crypt(password, salt, magic)
                .as_bytes()
                .ct_eq(hash.as_bytes())
                .into(),
            Hash::Sha1(hash) => Sha1::digest(password)[..].ct_eq(hash).into(),
            // bcrypt compares in constant time.
            Hash::Bcrypt(hash) => bcrypt::verify(password, hash).unwrap_or(false),
        }
    }
}

/// The MD5 method of FreeBSD's `crypt`, which Apache uses with `$apr1$` in place of `$1$`. Returns the hash
/// without salt and magic.
fn md5_crypt(password: &[u8], salt: &str, magic: &str) -> String {
    let salt = &salt.as_bytes()[..salt.len().min(8)];
    let mut inner: [u8; 16] = Md5::new()
        .chain_update(password)
        .chain_update(salt)
        .chain_update(password)
        .finalize()
        .into();
    let mut start = Md5::new()
        .chain_update(password)
        .chain_update(magic)
        .chain_update(salt);
    for chunk in password.chunks(16) {
        start.update(&inner[..chunk.len()]);
    }
    let mut length = password.len();
    while length > 0 {
        start.update(if length % 2 == 1 { &[0][..] } else { &password[..1] });
        length /= 2;
    }
    inner = start.finalize().into();
    for round in 0..1000 {
        let mut next = Md5::new();
        next.update(if round % 2 == 1 { password } else { &inner[..] });
        if round % 3 != 0 {
            next.update(salt);
        }
        if round % 7 != 0 {
            next.update(password);
        }
        next.update(if round % 2 == 1 { &inner[..] } else { password });
        inner = next.finalize().into();
    }
    let groups = [[0, 6, 12], [1, 7, 13], [2, 8, 14], [3, 9, 15], [4, 10, 5]];
    let mut text = String::with_capacity(22);
    for [high, middle, low] in groups.map(|group| group.map(|at| u32::from(inner[at]))) {
        push_digits(high << 16 | middle << 8 | low, 4, &mut text);
    }
    push_digits(u32::from(inner[11]), 2, &mut text);
    text
}

/// Appends `count` digits of six bits each, lowest first.
fn push_digits(mut bits: u32, count: usize, text: &mut String) {
    const DIGITS: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    for _ in 0..count {
        text.push(char::from(DIGITS[(bits & 63) as usize]));
        bits >>= 6;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Made with `openssl passwd` and `htpasswd`.
    #[test]
    fn verifies_passwords_against_hashes() {
        let cases = [
            ("test", "$apr1$8sFt66rZ$2.6I0Ws1e4mgf0uOL2qor0"),
            ("geheim wort", "$1$abcdefgh$27nbJrh5ZvD362wIqKRlT1"),
            (
                "a-much-longer-password-than-sixteen-bytes",
                "$apr1$x$8NceVVu1DjFLY3EWJfWpL/",
            ),
            ("test", "{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M="),
            // From the test vectors of crypt_blowfish.
            (
                "U*U",
                "$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW",
            ),
        ];
        for (password, text) in cases {
            let hash = Hash::new(text).unwrap();
            assert!(hash.verify(password.as_bytes()), "{text}");
            assert!(!hash.verify(b"") && !hash.verify(b"tesT"), "{text}");
        }
    }

    #[test]
    fn broken_hashes_are_refused() {
        let wrong = [
            "",
            "test",
            "{SHA}test",
            "$apr1$8sFt66rZ$2.6I0",
            "apr1$8sFt66rZ$2.6I0Ws1e4mgf0uOL2qor0",
            "$2y$05$short",
            "$2y$31$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW",
            "$5$salt$hash",
        ];
        for text in wrong {
            assert!(Hash::new(text).is_err(), "{text}");
        }
        assert!(
            Hash::new("$$apr1$$8sFt66rZ$$2.6I0Ws1e4mgf0uOL2qor0")
                .err()
                .unwrap()
                .to_string()
                .contains("Compose")
        );
    }
}
