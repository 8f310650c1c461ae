//! Decides when to renew a certificate: within the window that the ACME server suggests (ARI, RFC 9773), or
//! else after two thirds of the certificate's lifetime.

use std::collections::BTreeMap;

use ring::digest::{SHA256, digest};

use skep_model::SecretOrConfigId;
use skep_routing::certificate::Certificate;

/// The ACME server's renewal info for each certificate, by secret id.
pub type Renewals = BTreeMap<SecretOrConfigId, Renewal>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewal {
    /// The renewal window in Unix seconds, or `None` if the server suggests none.
    pub window: Option<(i64, i64)>,
    /// When to query the server again, in Unix seconds.
    pub refresh_at: i64,
}

/// When to renew a certificate, in Unix seconds. `window` is the renewal window that the ACME server
/// suggests. A hash of the certificate's id picks the time within the window, so renewals are spread out, and
/// every leader computes the same time.
pub fn renew_at(certificate: &Certificate, window: Option<(i64, i64)>) -> i64 {
    match window {
        Some((start, end)) if start <= end => {
            let hash = digest(&SHA256, certificate.id.as_bytes());
            let hash = hash.as_ref();
            let spread = u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]);
            let length = i128::from(end) - i128::from(start);
            start + ((length * i128::from(spread)) >> 32) as i64
        }
        _ => certificate.not_before + (certificate.not_after - certificate.not_before) / 3 * 2,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DAY: i64 = 24 * 3600;

    fn certificate(id: &str) -> Certificate {
        Certificate {
            names: ["a.example.com".to_string()].into(),
            not_before: 0,
            not_after: 90 * DAY,
            id: id.to_string(),
        }
    }

    #[test]
    fn renews_at_two_thirds_of_lifetime_by_default() {
        assert_eq!(renew_at(&certificate(""), None), 60 * DAY);
        assert_eq!(renew_at(&certificate(""), Some((5, 4))), 60 * DAY, "no window");
    }

    proptest! {
        #[test]
        fn renewal_time_is_within_window(id in ".*", start in 0i64..1 << 40, length in 0i64..1 << 40) {
            let at = renew_at(&certificate(&id), Some((start, start + length)));
            prop_assert!(at >= start && at <= start + length);
        }
    }
}
