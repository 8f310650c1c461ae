//! Tests which certificate is chosen if several match a name.

use rcgen::{
    CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ED25519, SignatureAlgorithm, date_time_ymd,
};

use super::*;

fn make(name: &str, algorithm: &'static SignatureAlgorithm, ends: i32) -> Certificate {
    make_for("a.test", name, algorithm, ends)
}

fn make_for(host: &str, name: &str, algorithm: &'static SignatureAlgorithm, ends: i32) -> Certificate {
    let key = KeyPair::generate_for(algorithm).unwrap();
    let mut certificate = CertificateParams::new(vec![host.to_owned()]).unwrap();
    certificate.not_after = date_time_ymd(ends, 1, 1);
    let certificate = certificate.self_signed(&key).unwrap();
    Certificate {
        name: name.to_owned(),
        pem: certificate.pem() + &key.serialize_pem(),
    }
}

fn load(certificates: Vec<Certificate>, previous: &Certificates) -> Certificates {
    let feed = Feed {
        certificates,
        ..Feed::default()
    };
    // 2026.
    let (loaded, problems) = Certificates::new(&feed, 1_780_000_000, previous);
    assert_eq!(problems, Vec::<String>::new());
    loaded
}

#[test]
fn selects_cheapest_valid_supported_certificate() {
    let ended = make("ended", &PKCS_ECDSA_P256_SHA256, 2020);
    let modern = make("modern", &PKCS_ED25519, 2040);
    let short = make("short", &PKCS_ECDSA_P256_SHA256, 2030);
    let long = make("long", &PKCS_ECDSA_P256_SHA256, 2035);
    let all = load(vec![ended.clone(), modern, short, long], &Certificates::default());
    let of = |name: &str| {
        let (_, loaded) = all
            .by_secret
            .values()
            .find(|(certificate, _)| certificate.name == name)
            .unwrap();
        loaded.key.clone()
    };
    assert!(Arc::ptr_eq(&all.find("a.test", |_| true).unwrap(), &of("long")));
    let knows_new = |key: &CertifiedKey| load::signing_cost(key) == 1;
    assert!(Arc::ptr_eq(
        &all.find("a.test", knows_new).unwrap(),
        &of("modern")
    ));
    assert!(all.find("b.test", |_| true).is_none());
    // An expired certificate is better than one for another name.
    let left = load(vec![ended], &Certificates::default());
    assert!(left.find("a.test", |_| true).is_some());
}

#[test]
fn unchanged_certificates_are_not_reloaded() {
    let certificate = make("a", &PKCS_ECDSA_P256_SHA256, 2040);
    let first = load(vec![certificate.clone()], &Certificates::default());
    let second = load(vec![certificate], &first);
    assert_eq!(first.by_secret.len(), 1);
    assert!(
        first
            .by_secret
            .iter()
            .all(|(name, (_, loaded))| Arc::ptr_eq(loaded, &second.by_secret[name].1))
    );
}

#[test]
fn a_valid_wildcard_replaces_an_expired_certificate() {
    let ended = make("ended", &PKCS_ECDSA_P256_SHA256, 2020);
    let wildcard = make_for("*.test", "wildcard", &PKCS_ECDSA_P256_SHA256, 2035);
    let all = load(vec![ended, wildcard], &Certificates::default());
    assert!(Arc::ptr_eq(
        &all.find("a.test", |_| true).unwrap(),
        &all.by_secret["wildcard"].1.key
    ));
}
