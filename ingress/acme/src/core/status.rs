//! Builds the rows of `skep gateway certificate ls`. There is a row for each certificate, each order, and
//! each host name that has neither. Rows also show problems. The column names are in
//! `agent/cli/src/commands/gateway/certificate.rs`.

use std::collections::BTreeSet;

use skep_common::time_format::format_time;
use skep_model::api::certificates::{CertificateList, CertificateRow, CertificateState, DnsChallengeRow};
use skep_orchestrator::gateway::gateway;
use skep_orchestrator::state::ClusterState;

use super::dns_challenge::StoredDnsChallenge;
use super::domain_sets::{DesiredCertificate, desired_certificates, routing_table};
use super::inventory::{Inventory, NameIndex, Order, ParseCache, StoredCertificate, read_inventory};
use super::names::title;
use super::settings::{Policy, is_staging, policy, port_error};

/// The message for a name that has no order yet, although ordering is enabled.
const QUEUED_MESSAGE: &str = "it waits for its turn: orders are limited, and need a running gateway";

/// Lists the certificates. `now` is in Unix seconds.
pub fn certificates(state: &ClusterState, now: i64) -> CertificateList {
    let inventory = read_inventory(state, &mut ParseCache::new());
    let Some(gateway) = gateway(state) else {
        let policy = Policy::Blocked("the gateway is off".into());
        return build_list(&inventory, &[], &policy, None, now);
    };
    let desired = routing_table(state, None)
        .map(|table| desired_certificates(&table, &inventory.dns_challenges))
        .unwrap_or_default();
    let policy = policy(state, gateway);
    build_list(&inventory, &desired, &policy, port_error(gateway).as_deref(), now)
}

fn build_list(
    inventory: &Inventory,
    certificates: &[DesiredCertificate],
    policy: &Policy,
    port_error: Option<&str>,
    now: i64,
) -> CertificateList {
    let mut list = CertificateList::default();
    match policy {
        Policy::Order(server) => list.server = Some(server.url.clone()),
        Policy::Off => {
            list.error =
                Some("no certificate is ordered: switch it on with 'skep gateway on --acme true'".into())
        }
        Policy::Blocked(reason) => list.error = Some(format!("no certificate is ordered: {reason}")),
    }
    for stored in &inventory.certificates {
        list.certificates.push(certificate_row(stored, now));
    }
    let by_name = inventory.by_name();
    let open = inventory.orders.iter().filter(|order| !is_done(&by_name, order));
    list.certificates.extend(open.map(order_row));
    let ordered: BTreeSet<&String> = inventory.orders.iter().flat_map(|order| &order.names).collect();
    let has_row = |name: &String| {
        ordered.contains(name)
            || by_name
                .covering(name)
                .any(|(_, certificate)| now < certificate.not_after)
    };
    let dns = &inventory.dns_challenges;
    for desired in certificates
        .iter()
        .filter(|desired| !desired.names.iter().all(has_row))
    {
        let reason = |_| desired.blocker(dns, port_error).unwrap_or(QUEUED_MESSAGE.into());
        list.certificates.push(CertificateRow {
            names: desired.names.iter().cloned().collect(),
            state: CertificateState::Missing,
            error: list.server.as_ref().map(reason).unwrap_or_default(),
            ..CertificateRow::default()
        });
    }
    list.certificates
        .sort_by(|one, other| (&one.names, &one.state).cmp(&(&other.names, &other.state)));
    list.dns_challenges = dns
        .iter()
        .map(|stored| dns_challenge_row(stored, inventory, certificates))
        .collect();
    list
}

fn dns_challenge_row(
    stored: &StoredDnsChallenge,
    inventory: &Inventory,
    certificates: &[DesiredCertificate],
) -> DnsChallengeRow {
    let is_inside = |name: &str| {
        let found = inventory.dns_challenges.find(name);
        found.is_some_and(|found| found.domain == stored.domain)
    };
    let names = certificates.iter().flat_map(|desired| &desired.names);
    let wildcards = names.filter(|name| name.starts_with("*.") && is_inside(name));
    let orders = inventory.orders.iter();
    let order_errors = orders
        .filter(|order| order.names.iter().any(|name| is_inside(name)))
        .map(|order| order.progress.error.clone());
    let records = inventory.dns_records.iter();
    let removal_errors = records
        .filter(|stored| is_inside(&stored.record.domain))
        .filter_map(|stored| stored.record.removal_error.clone());
    let mut errors: BTreeSet<String> = order_errors.chain(removal_errors).collect();
    errors.remove("");
    errors.extend(stored.parsed.as_ref().err().map(ToString::to_string));
    let provider = stored.parsed.as_ref().map(|parsed| parsed.provider.to_string());
    DnsChallengeRow {
        domain: stored.domain.clone(),
        provider: provider.unwrap_or_default(),
        wildcards: wildcards.cloned().collect(),
        errors: errors.into_iter().collect(),
    }
}

/// Whether the order's certificate has arrived. The order's secret is removed only a moment later.
fn is_done(by_name: &NameIndex<'_>, order: &Order) -> bool {
    let first = order.names.first().map_or("", String::as_str);
    by_name.covering(first).any(|(stored, certificate)| {
        let is_from_order =
            stored.acme.as_ref() == Some(&order.progress.server) && stored.version > order.version;
        is_from_order && order.names.is_subset(&certificate.names)
    })
}

fn certificate_row(stored: &StoredCertificate, now: i64) -> CertificateRow {
    let from = stored.acme.as_deref().unwrap_or("own");
    let row = CertificateRow {
        title: stored.title.clone(),
        from: from.to_string(),
        ..CertificateRow::default()
    };
    match &stored.parsed {
        Ok(certificate) => {
            let is_valid = now < certificate.not_after;
            CertificateRow {
                names: certificate.names.iter().cloned().collect(),
                expires: Some(format_time(certificate.not_after)),
                state: if is_valid {
                    CertificateState::Valid
                } else {
                    CertificateState::Expired
                },
                error: if is_staging(from) {
                    "browsers do not trust it: it is for tests"
                } else {
                    ""
                }
                .into(),
                ..row
            }
        }
        Err(error) => CertificateRow {
            state: CertificateState::Unreadable,
            error: error.to_string(),
            ..row
        },
    }
}

fn order_row(order: &Order) -> CertificateRow {
    let progress = &order.progress;
    let has_failed = !progress.error.is_empty() && !progress.is_in_flight();
    CertificateRow {
        names: order.names.iter().cloned().collect(),
        title: title(&order.names),
        state: if has_failed {
            CertificateState::Failed
        } else {
            CertificateState::Ordered
        },
        error: progress.error.clone(),
        next: has_failed.then(|| format_time(progress.next_at)),
        ..CertificateRow::default()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_model::SecretOrConfigSpec;
    use skep_routing::certificate::{Certificate, CertificateError};

    use super::*;
    use crate::core::names::from_title;
    use crate::core::order_progress::Progress;

    fn desired_certificate(names: &str) -> DesiredCertificate {
        DesiredCertificate {
            names: from_title(names),
            owners: BTreeSet::new(),
        }
    }

    #[test]
    fn lists_certificates_and_errors() {
        let stored = |title: &str, read| StoredCertificate {
            id: title.into(),
            name: title.into(),
            title: title.into(),
            version: 1,
            created_at: 0,
            acme: None,
            parsed: read,
        };
        let certificate = Certificate {
            names: from_title("shop.example.com"),
            not_before: 0,
            not_after: 1000,
            id: String::new(),
        };
        let progress = Progress::new("https://ca").failed("DNS problem: NXDOMAIN", 0, None);
        let inventory = Inventory {
            certificates: vec![
                stored("shop", Ok(Arc::new(certificate))),
                stored("odd", Err(CertificateError::NoCertificate)),
            ],
            orders: vec![Order {
                id: "o".into(),
                version: 1,
                spec: SecretOrConfigSpec::default(),
                names: from_title("blog.example.com"),
                progress,
            }],
            ..Inventory::default()
        };
        let desired = ["blog.example.com", "new.example.com", "shop.example.com"].map(desired_certificate);
        let rows = |now| {
            let rows = build_list(&inventory, &desired, &Policy::Off, None, now)
                .certificates
                .into_iter();
            rows.map(|row| {
                format!(
                    "{} {} {} {:?}",
                    row.names.join(","),
                    row.state,
                    row.error,
                    row.next
                )
            })
            .collect::<Vec<_>>()
        };
        assert_eq!(
            rows(999),
            [
                " unreadable there is no certificate in PEM None",
                "blog.example.com failed DNS problem: NXDOMAIN Some(\"1970-01-01T00:01:00Z\")",
                "new.example.com missing  None",
                "shop.example.com valid  None",
            ]
        );
        assert_eq!(
            rows(1000)[3..],
            ["shop.example.com expired  None", "shop.example.com missing  None"]
        );
    }

    /// An order still exists for a moment after its certificate is stored. A renewal order is newer than the
    /// certificate.
    #[test]
    fn order_is_listed_until_certificate_is_issued() {
        let names = from_title("shop.example.com");
        let progress = Progress::new("https://ca").placed("https://ca/order/1", 0);
        let shown_with = |version| {
            let certificate = Certificate {
                names: names.clone(),
                not_before: 0,
                not_after: 1000,
                id: String::new(),
            };
            let stored = StoredCertificate {
                id: "c".into(),
                name: "c".into(),
                title: "shop.example.com".into(),
                version,
                created_at: 0,
                acme: Some("https://ca".into()),
                parsed: Ok(Arc::new(certificate)),
            };
            let order = Order {
                id: "o".into(),
                version: 5,
                spec: SecretOrConfigSpec::default(),
                names: names.clone(),
                progress: progress.clone(),
            };
            let inventory = Inventory {
                certificates: vec![stored],
                orders: vec![order],
                ..Inventory::default()
            };
            let rows = build_list(
                &inventory,
                &[desired_certificate("shop.example.com")],
                &Policy::Off,
                None,
                0,
            )
            .certificates;
            rows.into_iter()
                .map(|row| row.state.to_string())
                .collect::<Vec<_>>()
        };
        assert_eq!(shown_with(6), ["valid"]);
        assert_eq!(shown_with(4), ["ordered", "valid"]);
    }
}
