//! Tests the evidence about certificates, and how a node lists health issues.

use std::sync::Arc;

use skep_acme::core::inventory::{Order, StoredCertificate};
use skep_acme::core::names::from_title;
use skep_acme::core::order_progress::Progress;
use skep_model::SecretOrConfigSpec;
use skep_orchestrator::conditions::{evaluate, issues};
use skep_routing::certificate::Certificate;

use super::*;

const DAY: i64 = 24 * 3600;

fn expiry_issues(inventory: &Inventory) -> Vec<String> {
    let evidence = Evidence {
        certificates: certificates(inventory),
        first_orders: first_orders(inventory),
        ..Evidence::default()
    };
    let found = issues(&evaluate(&ClusterState::default(), &evidence)).into_iter();
    found.map(|issue| issue.finding.text).collect()
}

#[test]
fn reports_expiring_certificate() {
    let stored = |title: &str, not_after: i64, acme: Option<&str>| StoredCertificate {
        id: title.into(),
        name: title.into(),
        title: title.into(),
        version: 1,
        created_at: 0,
        acme: acme.map(Into::into),
        parsed: Ok(Arc::new(Certificate {
            names: from_title(title),
            not_before: not_after - 90 * DAY,
            not_after,
            id: String::new(),
        })),
    };
    let order = Order {
        id: "o".into(),
        version: 1,
        spec: SecretOrConfigSpec::default(),
        names: from_title("a.example.com"),
        progress: Progress::new("https://ca").failed("the program failed, and printed: hunter2", 0, None),
    };
    let inventory = Inventory {
        certificates: vec![
            stored("a.example.com", 5 * DAY, Some("https://ca")),
            stored("b.example.com", -DAY, None),
            stored("c.example.com", 30 * DAY, None),
            stored("d.example.com", DAY, None),
            stored("*.example.com,d.example.com", 80 * DAY, None),
        ],
        orders: vec![order],
        ..Inventory::default()
    };
    // Once the wildcard certificate exists, it covers the other names, too.
    let only = |range: std::ops::Range<usize>| Inventory {
        certificates: inventory.certificates[range].to_vec(),
        ..inventory.clone()
    };
    assert_eq!(
        expiry_issues(&only(0..3)),
        [
            "the certificate for a.example.com expires in 5 days, and ordering a new one fails: the program failed",
            "the certificate for b.example.com has expired"
        ]
    );
    assert!(expiry_issues(&only(3..5)).is_empty(), "there is a newer one");
    assert_eq!(
        expiry_issues(&only(2..3)),
        ["there is no certificate for a.example.com, and ordering one fails: the program failed"]
    );
}

fn issue(id: &str, node: &str) -> HealthIssue {
    HealthIssue::new(node, Finding::warning(id.into(), format!("{id} {node}"), ""))
}

#[test]
fn many_down_nodes_do_not_hide_other_issues() {
    let down = (0..100).map(|number| issue("node-down", &number.to_string()));
    let found = to_findings(down.chain([issue("service", "web")]).collect(), None, &[]);
    let texts: Vec<&str> = found.iter().map(|finding| finding.text.as_str()).collect();
    assert_eq!(
        texts[MAX_LISTED_NODES - 1..],
        ["node-down 4", "nodes that are down, too: 95 more", "service web"]
    );
}

#[test]
fn findings_omit_issues_of_local_node() {
    let local = Node {
        id: "n1".into(),
        message: "broken".into(),
        ..Node::default()
    };
    let own = Finding {
        object: "web".into(),
        ..Finding::warning(FindingId::WrongPort, "", "")
    };
    let known = [
        issue("node", "n1"),
        issue("disk-full", "n1"),
        issue("wrong-port", "web"),
    ];
    let others = [
        issue("node", "n2"),
        issue("node-claim", "n1"),
        issue("wrong-port", "db"),
    ];
    let found = to_findings([known, others.clone()].concat(), Some(&local), &[own]);
    assert_eq!(found, others.map(|issue| issue.finding));
}
