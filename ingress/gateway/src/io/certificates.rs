//! Holds the certificates that the agent sent, and chooses the certificate for a host name.

use std::collections::HashMap;
use std::sync::Arc;

use rustls::sign::CertifiedKey;
use skep_routing::feed::{Certificate, Challenge, Feed};

use load::LoadedCertificate;
pub use load::{Error, placeholder_ca, self_signed};

mod load;

/// The available certificates, indexed by host name.
#[derive(Debug, Default)]
pub struct Certificates {
    /// The certificates for each name, best first. The key `*.example.com` stands for all names with one
    /// label before `example.com`.
    by_name: HashMap<String, Vec<Arc<LoadedCertificate>>>,
    /// The ACME challenges and their tls-alpn-01 certificates, by domain.
    challenges: HashMap<String, (Challenge, Arc<CertifiedKey>)>,
    /// The certificates of the feed with their parsed form, by secret name. This avoids parsing unchanged
    /// certificates again.
    by_secret: HashMap<String, (Certificate, Arc<LoadedCertificate>)>,
}

impl Certificates {
    /// Returns the certificates, and an error message for each unusable one. `now` is in Unix seconds. An
    /// expired certificate is used only if a name has no other.
    pub fn new(feed: &Feed, now: i64, previous: &Certificates) -> (Certificates, Vec<String>) {
        let mut certificates = Certificates::default();
        let mut problems = Vec::new();
        for certificate in &feed.certificates {
            let cached = previous.by_secret.get(&certificate.name);
            let loaded = match cached.filter(|(cached, _)| cached == certificate) {
                Some((_, loaded)) => Ok(loaded.clone()),
                None => load::certificate(&certificate.pem).map(Arc::new),
            };
            match loaded {
                Ok(loaded) => certificates.add(certificate, loaded),
                Err(error) => problems.push(format!("certificate {}: {error}", certificate.name)),
            }
        }
        for same_name in certificates.by_name.values_mut() {
            same_name.sort_by_key(|loaded| {
                (
                    loaded.not_after <= now,
                    load::signing_cost(&loaded.key),
                    -loaded.not_after,
                )
            });
        }
        certificates.remove_superseded(now);
        for challenge in &feed.challenges {
            let domain = challenge.domain.to_ascii_lowercase();
            let cached = previous.challenges.get(&domain);
            let proof = match cached.filter(|(cached, _)| cached == challenge) {
                Some((_, proof)) => Ok(proof.clone()),
                None => load::challenge_certificate(challenge),
            };
            match proof {
                Ok(proof) => {
                    certificates.challenges.insert(domain, (challenge.clone(), proof));
                }
                Err(error) => problems.push(format!("challenge for {}: {error}", challenge.domain)),
            }
        }
        (certificates, problems)
    }

    /// Removes the names whose certificates have all expired, if a valid wildcard covers them. No new
    /// certificate is ordered for such a name, so the wildcard must be used.
    fn remove_superseded(&mut self, now: i64) {
        let is_valid = |name: &str| {
            self.by_name
                .get(name)
                .is_some_and(|all| all.iter().any(|loaded| loaded.not_after > now))
        };
        let names = self
            .by_name
            .keys()
            .filter(|name| !is_valid(name) && wildcard_of(name).is_some_and(|wildcard| is_valid(&wildcard)));
        for name in names.cloned().collect::<Vec<_>>() {
            self.by_name.remove(&name);
        }
    }

    fn add(&mut self, certificate: &Certificate, loaded: Arc<LoadedCertificate>) {
        for name in &loaded.names {
            self.by_name.entry(name.clone()).or_default().push(loaded.clone());
        }
        self.by_secret
            .insert(certificate.name.clone(), (certificate.clone(), loaded));
    }

    /// Returns the tls-alpn-01 challenge certificate for this domain.
    pub fn challenge_certificate(&self, domain: &str) -> Option<Arc<CertifiedKey>> {
        self.challenges.get(domain).map(|(_, proof)| proof.clone())
    }

    /// Returns the best certificate for a name, among those whose signature the client can verify.
    pub fn find(&self, name: &str, can_verify: impl Fn(&CertifiedKey) -> bool) -> Option<Arc<CertifiedKey>> {
        let best = |name: &str| {
            let mut all = self.by_name.get(name)?.iter().map(|loaded| &loaded.key);
            all.find(|key| can_verify(key)).cloned()
        };
        best(name).or_else(|| best(&wildcard_of(name)?))
    }
}

fn wildcard_of(name: &str) -> Option<String> {
    Some(format!("*.{}", name.split_once('.')?.1))
}

#[cfg(test)]
mod tests;
