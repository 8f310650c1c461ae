//! TLS with clients: which certificate a name gets (SNI), the self-signed certificate for names that have none yet, and the proof that
//! an ACME server asks for during a handshake (tls-alpn-01, RFC 8737).

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::ServerConfig;
use rustls::crypto::ring::{Ticketer, default_provider};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};

use super::state::State;
use crate::feed::{Certificate, Challenge, Feed};

pub use load::{Error, authority};

mod load;

const ACME: &[u8] = b"acme-tls/1";

/// What certificates there are, by the names that they are for.
#[derive(Debug, Default)]
pub struct Certificates {
    /// The most welcome one first. The key `*.example.com` stands for all names with one label before `example.com`.
    by_name: HashMap<String, Vec<Arc<Loaded>>>,
    /// For ACME servers, by domain.
    proofs: HashMap<String, (Challenge, Arc<CertifiedKey>)>,
    /// As they came, by the name of their secret. Certificates that stay are not read again.
    known: HashMap<String, (Certificate, Arc<Loaded>)>,
}

/// A certificate that can be used.
#[derive(Debug)]
struct Loaded {
    /// In lower case.
    names: Vec<String>,
    /// Seconds since 1970.
    ends: i64,
    key: Arc<CertifiedKey>,
}

impl Certificates {
    /// Also a sentence for each certificate that cannot be used. `now` is in seconds since 1970: what has ended by then is used
    /// only where there is nothing else.
    pub fn new(feed: &Feed, now: i64, former: &Certificates) -> (Certificates, Vec<String>) {
        let mut made = Certificates::default();
        let mut problems = Vec::new();
        for certificate in &feed.certificates {
            let known = former.known.get(&certificate.name);
            let loaded = match known.filter(|(known, _)| known == certificate) {
                Some((_, loaded)) => Ok(loaded.clone()),
                None => load::certificate(&certificate.pem).map(Arc::new),
            };
            match loaded {
                Ok(loaded) => made.add(certificate, loaded),
                Err(error) => problems.push(format!("certificate {}: {error}", certificate.name)),
            }
        }
        for same_name in made.by_name.values_mut() {
            same_name.sort_by_key(|loaded| (loaded.ends <= now, load::cost(&loaded.key), -loaded.ends));
        }
        for challenge in &feed.challenges {
            let domain = challenge.domain.to_ascii_lowercase();
            let known = former.proofs.get(&domain);
            let proof = match known.filter(|(known, _)| known == challenge) {
                Some((_, proof)) => Ok(proof.clone()),
                None => load::proof(challenge),
            };
            match proof {
                Ok(proof) => {
                    made.proofs.insert(domain, (challenge.clone(), proof));
                }
                Err(error) => problems.push(format!("challenge for {}: {error}", challenge.domain)),
            }
        }
        (made, problems)
    }

    fn add(&mut self, certificate: &Certificate, loaded: Arc<Loaded>) {
        for name in &loaded.names {
            self.by_name.entry(name.clone()).or_default().push(loaded.clone());
        }
        self.known
            .insert(certificate.name.clone(), (certificate.clone(), loaded));
    }

    /// The best one for a name of which the client can check the signature.
    fn find(&self, name: &str, can_check: impl Fn(&CertifiedKey) -> bool) -> Option<Arc<CertifiedKey>> {
        let best = |name: &str| {
            let mut all = self.by_name.get(name)?.iter().map(|loaded| &loaded.key);
            all.find(|key| can_check(key)).cloned()
        };
        best(name).or_else(|| best(&format!("*.{}", name.split_once('.')?.1)))
    }
}

/// Chooses for each handshake.
#[derive(Debug)]
struct Chooser {
    state: Arc<ArcSwap<State>>,
    self_signed: Arc<CertifiedKey>,
}

impl ResolvesServerCert for Chooser {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let state = self.state.load();
        // rustls gives it in lower case.
        let name = hello.server_name();
        if hello
            .alpn()
            .is_some_and(|mut protocols| protocols.any(|protocol| protocol == ACME))
        {
            // Without an answer the handshake must fail: RFC 8737, 3.
            return state
                .certificates
                .proofs
                .get(name?)
                .map(|(_, proof)| proof.clone());
        }
        let can_check = |key: &CertifiedKey| key.key.choose_scheme(hello.signature_schemes()).is_some();
        let found = name.and_then(|name| state.certificates.find(name, can_check));
        Some(found.unwrap_or_else(|| self.self_signed.clone()))
    }
}

/// For all connections. Certificates are taken from `state` at each handshake.
///
/// # Errors
///
/// The system gives no random numbers.
pub fn config(state: Arc<ArcSwap<State>>) -> Result<Arc<ServerConfig>, Error> {
    let self_signed = load::self_signed()?;
    let versions = ServerConfig::builder_with_provider(Arc::new(default_provider()));
    let builder = versions.with_protocol_versions(&[&TLS13, &TLS12])?;
    let chooser = Chooser { state, self_signed };
    let mut config = builder
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(chooser));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), ACME.to_vec()];
    // Sessions are resumed by tickets. A memory of them would be a lock that all handshakes share.
    config.ticketer = Ticketer::new()?;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(Arc::new(config))
}

/// Whether a finished handshake was all that the client wanted.
pub fn is_proof(protocol: Option<&[u8]>) -> bool {
    protocol == Some(ACME)
}

#[cfg(test)]
mod tests;
