//! The `basicauth` middleware, which requires a user name and a password (RFC 7617). `basic_auth/hash.rs`
//! reports the error "is not a password hash".

mod hash;

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, OnceLock};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use http::{HeaderName, HeaderValue, StatusCode};

use super::context::{Flow, Middleware, RequestContext};
use crate::label_problem::{LabelError, invalid};
use crate::labels::Options;
use crate::request::{HeaderEdit, Reply, Request, header_name, header_value};
use hash::Hash;

/// Max password length in bytes. Hashing a longer password would only waste time.
const MAX_PASSWORD_LEN: usize = 1024;

#[derive(Debug)]
struct BasicAuth {
    users: BTreeMap<String, User>,
    challenge: HeaderValue,
    removes_header: bool,
    /// The request header that passes the authenticated user's name to the service.
    name_header: Option<HeaderName>,
    /// Random keys for the fingerprints of verified passwords.
    keys: [RandomState; 2],
}

struct User {
    hash: Hash,
    /// A fast hash of the correct password, stored once that password has been verified. Browsers send the
    /// password with each request. Later requests are compared with this value, because checking `hash` takes
    /// milliseconds.
    fingerprint: OnceLock<[u64; 2]>,
}

/// Leaves out the hash, because debug output ends up in logs.
impl std::fmt::Debug for User {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("User").finish_non_exhaustive()
    }
}

pub fn build(options: &Options<'_>) -> Result<Arc<dyn Middleware>, LabelError> {
    let mut users = BTreeMap::new();
    for user in options.list("users") {
        let (name, hash) = user.split_once(':').ok_or_else(|| {
            invalid!("`basicauth.users` must be NAME:HASH, as `htpasswd -nB NAME` prints it")
        })?;
        let hash = Hash::new(hash).map_err(|error| invalid!("`basicauth.users`, user `{name}`: {error}"))?;
        users.insert(
            name.to_string(),
            User {
                hash,
                fingerprint: OnceLock::new(),
            },
        );
    }
    if users.is_empty() {
        return Err(invalid!("`basicauth.users` is missing"));
    }
    let realm = options.non_empty("realm").unwrap_or("traefik");
    Ok(Arc::new(BasicAuth {
        users,
        challenge: header_value(&format!("Basic realm=\"{}\"", realm.replace(['"', '\\'], "")))?,
        removes_header: options.flag("removeheader")?,
        name_header: options.non_empty("headerfield").map(header_name).transpose()?,
        keys: Default::default(),
    }))
}

impl Middleware for BasicAuth {
    fn request(&self, context: &mut RequestContext<'_>) -> Flow {
        let credentials = context.header(&AUTHORIZATION).and_then(credentials);
        let Some((name, _)) = credentials.filter(|(name, password)| self.verify(name, password)) else {
            let reply = Reply::with_text(StatusCode::UNAUTHORIZED, "401 Unauthorized\n");
            return Flow::Reply(reply.with_header(WWW_AUTHENTICATE, self.challenge.clone()));
        };
        if let Some(header) = &self.name_header {
            // If the user name is not a valid header value, set an empty value, so that any header that the
            // client sent is still overwritten.
            let value = HeaderValue::from_bytes(name.as_bytes()).unwrap_or(HeaderValue::from_static(""));
            context.remove_client_headers(|name| name == header.as_str().replace('_', "-"));
            context.edit(HeaderEdit::Set(header.clone(), value));
        }
        if self.removes_header {
            context.edit(HeaderEdit::Remove(AUTHORIZATION));
        }
        Flow::Next
    }

    fn restricts_access(&self) -> bool {
        true
    }

    fn is_slow(&self, request: &Request<'_>) -> bool {
        let credentials = request.headers.get(AUTHORIZATION).and_then(credentials);
        credentials.is_some_and(|(name, password)| !self.is_cached(&name, &password))
    }
}

impl BasicAuth {
    fn verify(&self, name: &str, password: &[u8]) -> bool {
        if password.len() > MAX_PASSWORD_LEN {
            return false;
        }
        if self.is_cached(name, password) {
            return true;
        }
        let Some(user) = self.users.get(name) else {
            // The user is unknown. Check another user's hash anyway, so that timing does not reveal which
            // names exist.
            if let Some(other) = self.users.values().next() {
                std::hint::black_box(other.hash.verify(password));
            }
            return false;
        };
        let is_correct = user.hash.verify(password);
        if is_correct {
            // Another request may have stored the same fingerprint already.
            user.fingerprint.get_or_init(|| self.fingerprint(name, password));
        }
        is_correct
    }

    fn is_cached(&self, name: &str, password: &[u8]) -> bool {
        let fingerprint = self.users.get(name).and_then(|user| user.fingerprint.get());
        fingerprint.is_some_and(|fingerprint| {
            let [first, second] = self.fingerprint(name, password);
            (first ^ fingerprint[0]) | (second ^ fingerprint[1]) == 0
        })
    }

    /// Returns a 128-bit keyed hash, which cannot be predicted without the keys.
    fn fingerprint(&self, name: &str, password: &[u8]) -> [u64; 2] {
        self.keys.each_ref().map(|key| key.hash_one((name, password)))
    }
}

fn credentials(header: &HeaderValue) -> Option<(String, Vec<u8>)> {
    let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let mut decoded = STANDARD.decode(encoded.trim()).ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    let password = decoded.split_off(colon + 1);
    decoded.pop();
    Some((String::from_utf8(decoded).ok()?, password))
}
