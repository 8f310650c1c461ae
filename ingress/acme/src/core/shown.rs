//! Builds the rows of `skep gateway certificate ls`. There is a row for each certificate, each order, and each host name that has
//! neither. Rows also show problems. The column names are in `cli/gateway/certificate.rs`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use skep_host::time::time;
use skep_orchestrator::gateway::gateway;
use skep_orchestrator::state::ClusterState;

use super::names::title;
use super::settings::{Policy, is_staging, policy};
use super::stock::{ByName, IMPORTED, Known, Order, Stock, Stored, stock};
use super::wanted::{Wish, table, wanted};

/// Explains why a name has no order although ordering is enabled.
const WAITS: &str = "it waits for its turn: orders are limited, and need a running gateway";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Shown {
    /// Directory of the ACME server, if certificates are ordered.
    pub server: Option<String>,
    /// Why no certificates are ordered.
    pub obstacle: Option<String>,
    pub certificates: Vec<Row>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Row {
    pub names: Vec<String>,
    /// The title by which `skep gateway certificate rm` finds the certificate.
    pub title: String,
    /// `own`, `imported`, or the ACME server; empty: there is no certificate yet.
    pub from: String,
    /// RFC 3339.
    pub expires: Option<String>,
    /// `valid`, `expired`, `unreadable`, `ordered` (an order is in flight), `failed` or `missing`.
    pub state: String,
    /// What is wrong, for users.
    pub error: String,
    /// When a failed order is retried, in RFC 3339.
    pub next: Option<String>,
}

/// `now`: Unix seconds.
pub fn certificates(state: &ClusterState, now: i64) -> Shown {
    let stock = stock(state, &mut Known::new());
    match gateway(state) {
        Some(gateway) => {
            let wanted = table(state, None).as_ref().map(wanted).unwrap_or_default();
            shown(&stock, &wanted, &policy(state, gateway), now)
        }
        None => shown(&stock, &[], &Policy::Hindered("the gateway is off".into()), now),
    }
}

/// `wanted`: as in [`super::plan::Scene`].
fn shown(stock: &Stock, wanted: &[Wish], policy: &Policy, now: i64) -> Shown {
    let mut shown = Shown::default();
    match policy {
        Policy::Order(server) => shown.server = Some(server.url.clone()),
        Policy::Off => {
            shown.obstacle =
                Some("no certificate is ordered: switch it on with 'skep gateway on --acme on'".into())
        }
        Policy::Hindered(reason) => shown.obstacle = Some(format!("no certificate is ordered: {reason}")),
    }
    shown
        .certificates
        .extend(stock.certificates.iter().map(|stored| certificate(stored, now)));
    let by_name = stock.by_name();
    let open = stock.orders.iter().filter(|order| !is_done(&by_name, order));
    shown.certificates.extend(open.map(order));
    let ordered: BTreeSet<&String> = stock.orders.iter().flat_map(|order| &order.names).collect();
    let has = |name: &String| {
        ordered.contains(name)
            || by_name
                .covering(name)
                .any(|(_, certificate)| now < certificate.not_after)
    };
    let sets = wanted.iter().map(|wish| &wish.names);
    for names in sets.filter(|names| !names.iter().all(has)) {
        shown.certificates.push(Row {
            names: names.iter().cloned().collect(),
            state: "missing".into(),
            error: shown.server.as_ref().map_or("", |_| WAITS).into(),
            ..Row::default()
        });
    }
    shown
        .certificates
        .sort_by(|one, other| (&one.names, &one.state).cmp(&(&other.names, &other.state)));
    shown
}

/// Whether the order's certificate has arrived. The order's secret is removed only a moment later.
fn is_done(by_name: &ByName<'_>, order: &Order) -> bool {
    let first = order.names.first().map_or("", String::as_str);
    by_name.covering(first).any(|(stored, certificate)| {
        let is_its_own =
            stored.acme.as_ref() == Some(&order.progress.server) && stored.version > order.version;
        is_its_own && order.names.is_subset(&certificate.names)
    })
}

fn certificate(stored: &Stored, now: i64) -> Row {
    let from = match stored.acme.as_deref() {
        None => "own",
        Some(IMPORTED) => IMPORTED,
        Some(server) => server,
    };
    let row = Row {
        title: stored.title.clone(),
        from: from.to_string(),
        ..Row::default()
    };
    match &stored.read {
        Ok(certificate) => {
            let is_valid = now < certificate.not_after;
            Row {
                names: certificate.names.iter().cloned().collect(),
                expires: Some(time(certificate.not_after)),
                state: if is_valid { "valid" } else { "expired" }.into(),
                error: if is_staging(from) {
                    "browsers do not trust it: it is for tests"
                } else {
                    ""
                }
                .into(),
                ..row
            }
        }
        Err(unfit) => Row {
            state: "unreadable".into(),
            error: unfit.to_string(),
            ..row
        },
    }
}

fn order(order: &Order) -> Row {
    let progress = &order.progress;
    let has_failed = !progress.error.is_empty() && !progress.is_under_way();
    Row {
        names: order.names.iter().cloned().collect(),
        title: title(&order.names),
        state: if has_failed { "failed" } else { "ordered" }.into(),
        error: progress.error.clone(),
        next: has_failed.then(|| time(progress.next_at)),
        ..Row::default()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_model::PayloadSpec;

    use super::*;
    use crate::core::certificate::{Certificate, Unfit};
    use crate::core::names::from_title;
    use crate::core::progress::Progress;

    fn wish(names: &str) -> Wish {
        Wish {
            names: from_title(names),
            owners: BTreeSet::new(),
        }
    }

    #[test]
    fn users_see_what_is_there_and_what_is_wrong() {
        let stored = |title: &str, read| Stored {
            id: title.into(),
            name: title.into(),
            title: title.into(),
            version: 1,
            created_at: 0,
            acme: None,
            read,
        };
        let certificate = Certificate {
            names: from_title("shop.example.com"),
            not_before: 0,
            not_after: 1000,
            id: String::new(),
        };
        let progress = Progress::begun("https://ca").failed("DNS problem: NXDOMAIN", 0, None);
        let stock = Stock {
            certificates: vec![
                stored("shop", Ok(Arc::new(certificate))),
                stored("odd", Err(Unfit::NoCertificate)),
            ],
            orders: vec![Order {
                id: "o".into(),
                version: 1,
                spec: PayloadSpec::default(),
                names: from_title("blog.example.com"),
                progress,
            }],
            answers: Vec::new(),
        };
        let wanted = ["blog.example.com", "new.example.com", "shop.example.com"].map(wish);
        let rows = |now| {
            let rows = shown(&stock, &wanted, &Policy::Off, now).certificates.into_iter();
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

    /// An order still exists for a moment after its certificate is stored. A renewal order is newer than the certificate.
    #[test]
    fn an_order_is_shown_until_its_certificate_is_there() {
        let names = from_title("shop.example.com");
        let progress = Progress::begun("https://ca").placed("https://ca/order/1", 0);
        let shown_with = |version| {
            let certificate = Certificate {
                names: names.clone(),
                not_before: 0,
                not_after: 1000,
                id: String::new(),
            };
            let stored = Stored {
                id: "c".into(),
                name: "c".into(),
                title: "shop.example.com".into(),
                version,
                created_at: 0,
                acme: Some("https://ca".into()),
                read: Ok(Arc::new(certificate)),
            };
            let order = Order {
                id: "o".into(),
                version: 5,
                spec: PayloadSpec::default(),
                names: names.clone(),
                progress: progress.clone(),
            };
            let stock = Stock {
                certificates: vec![stored],
                orders: vec![order],
                answers: Vec::new(),
            };
            let rows = shown(&stock, &[wish("shop.example.com")], &Policy::Off, 0).certificates;
            rows.into_iter().map(|row| row.state).collect::<Vec<_>>()
        };
        assert_eq!(shown_with(6), ["valid"]);
        assert_eq!(shown_with(4), ["ordered", "valid"]);
    }
}
