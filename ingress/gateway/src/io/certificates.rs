//! Holds the certificates that the agent sent, and chooses the certificate for a host name.

use std::collections::HashMap;
use std::sync::Arc;

use rustls::sign::CertifiedKey;

use crate::feed::{Certificate, Challenge, Feed};

use load::Loaded;
pub use load::{Error, authority, self_signed};

mod load;

/// The available certificates, indexed by host name.
#[derive(Debug, Default)]
pub struct Certificates {
    /// The certificates for each name, best first. The key `*.example.com` stands for all names with one label before `example.com`.
    by_name: HashMap<String, Vec<Arc<Loaded>>>,
    /// The ACME challenges and their tls-alpn-01 certificates, by domain.
    proofs: HashMap<String, (Challenge, Arc<CertifiedKey>)>,
    /// The certificates of the feed with their parsed form, by secret name. This avoids parsing unchanged certificates again.
    known: HashMap<String, (Certificate, Arc<Loaded>)>,
}

impl Certificates {
    /// Returns the certificates, and an error message for each unusable one. `now` is in Unix seconds. An expired certificate is used only if a name has no other.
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

    /// Returns the tls-alpn-01 challenge certificate for this domain.
    pub fn proof(&self, domain: &str) -> Option<Arc<CertifiedKey>> {
        self.proofs.get(domain).map(|(_, proof)| proof.clone())
    }

    /// Returns the best certificate for a name, among those whose signature the client can verify.
    pub fn find(&self, name: &str, can_check: impl Fn(&CertifiedKey) -> bool) -> Option<Arc<CertifiedKey>> {
        let best = |name: &str| {
            let mut all = self.by_name.get(name)?.iter().map(|loaded| &loaded.key);
            all.find(|key| can_check(key)).cloned()
        };
        best(name).or_else(|| best(&format!("*.{}", name.split_once('.')?.1)))
    }
}

#[cfg(test)]
mod tests;
