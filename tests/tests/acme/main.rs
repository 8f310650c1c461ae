//! Tests that the leader orders certificates from a real ACME server (`pebble`). That server checks the
//! challenges at a gateway. The manager is real, too. `fixture.rs` simulates the swarm's only node, including
//! the agent and the gateway.

mod challenge_server;
mod cloudflare;
mod dns_challenge;
mod fixture;
mod renewal;

use std::time::Duration;

use rcgen::{CertificateParams, KeyPair};
use skep_acme::core::inventory::{ACME_LABEL, IMPORTED};
use skep_acme::core::names::{from_title, title};
use skep_model::api::certificates::{CertificateRow, CertificateState};
use skep_orchestrator::gateway::CERTIFICATE_LABEL;
use skep_orchestrator::state::ClusterState;
use skep_routing::certificate::{bundle, read};

use fixture::Fixture;

const HTTPS: &str = "traefik.http.routers.web.tls";
const RULE: &str = "traefik.http.routers.web.rule";

#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_issued_for_routers() {
    let fixture = Fixture::start(1).await;
    fixture
        .serve(
            "web",
            &[
                (RULE, "Host(`a.example.com`) || Host(`b.example.com`)"),
                (HTTPS, "true"),
            ],
        )
        .await;
    let domains = ("traefik.http.routers.more.tls.domains[0].main", "c.example.com");
    let others = (
        "traefik.http.routers.more.tls.domains[0].sans",
        "d.example.com,e.example.com",
    );
    fixture
        .serve(
            "more",
            &[
                ("traefik.http.routers.more.rule", "PathPrefix(`/`)"),
                domains,
                others,
            ],
        )
        .await;
    let certificates = fixture.certificates(3).await;
    let names: Vec<String> = certificates
        .iter()
        .map(|pem| title(&read(pem.as_bytes()).unwrap().names))
        .collect();
    assert_eq!(
        names,
        [
            "a.example.com",
            "b.example.com",
            "c.example.com,d.example.com,e.example.com"
        ]
    );
    for pem in &certificates {
        bundle(pem, pem).expect("the key fits");
        assert_eq!(pem.matches("BEGIN CERTIFICATE").count(), 2, "the chain is there");
    }
    fixture
        .until("nothing is left of the orders", |state| {
            let labels = state
                .configs
                .values()
                .flat_map(|config| config.spec.labels.keys());
            state.secrets.len() == 4 && !labels.into_iter().any(|label| label == ACME_LABEL)
        })
        .await;
    assert_eq!(fixture.orders(), 3);
}

/// The gateway receives the challenge response late, and the leader dies meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn new_leader_resumes_the_order() {
    let mut fixture = Fixture::start(2).await;
    fixture
        .serve("web", &[(RULE, "Host(`a.example.com`)"), (HTTPS, "true")])
        .await;
    fixture.hold(true);
    fixture
        .until("there is a response", |state| {
            state
                .configs
                .values()
                .any(|config| config.spec.labels.contains_key(ACME_LABEL))
        })
        .await;
    // This is long enough for a leader that does not wait for gateways.
    tokio::time::sleep(Duration::from_secs(4)).await;
    fixture.change_leader();
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert!(
        !fixture.log().contains("Attempting to validate"),
        "{}",
        fixture.log()
    );
    fixture.hold(false);
    // The leader dies again after the server has validated the challenge, and again after it has issued the
    // certificate.
    for line in ["Attempting to validate", "Issued certificate"] {
        let logged = async {
            while !fixture.log().contains(line) {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        let logged = tokio::time::timeout(Duration::from_secs(60), logged).await;
        assert!(logged.is_ok(), "no {line:?}: {}", fixture.log());
        fixture.change_leader();
    }
    fixture.certificates(1).await;
    assert_eq!(fixture.orders(), 1, "{}", fixture.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_domain_does_not_block_others() {
    let fixture = Fixture::start(6).await;
    let greedy = [
        ("traefik.http.routers.greedy.rule", "Host(`own.example.com`)"),
        ("traefik.http.routers.greedy.tls.domains[0].main", "a.example.com"),
        (
            "traefik.http.routers.greedy.tls.domains[0].sans",
            "bad.example.com,own.example.com",
        ),
    ];
    fixture
        .serve("web", &[(RULE, "Host(`a.example.com`)"), (HTTPS, "true")])
        .await;
    fixture.serve("greedy", &greedy).await;
    let names = |pems: Vec<String>| -> Vec<String> {
        let names = pems.iter().map(|pem| title(&read(pem.as_bytes()).unwrap().names));
        names.collect()
    };
    assert_eq!(names(fixture.certificates(1).await), ["a.example.com"]);
    let failed = |state: &ClusterState| -> Vec<String> {
        let rows = fixture.rows(state).into_iter();
        rows.filter(|row| row.state == CertificateState::Failed)
            .map(|row| row.title)
            .collect()
    };
    fixture
        .until("the order has failed", |state| !failed(state).is_empty())
        .await;
    fixture.clock.set_ahead(61_000_000_000);
    fixture.serve("other", &[]).await;
    assert_eq!(
        names(fixture.certificates(2).await),
        ["a.example.com", "own.example.com"]
    );
    assert_eq!(failed(&fixture.state()), ["bad.example.com"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn failure_is_reported_and_retried_on_the_other_port() {
    let fixture = Fixture::start(3).await;
    fixture.close_http();
    fixture
        .serve("web", &[(RULE, "Host(`a.example.com`)"), (HTTPS, "true")])
        .await;
    let failed =
        |rows: Vec<CertificateRow>| rows.into_iter().find(|row| row.state == CertificateState::Failed);
    fixture
        .until("the order has failed", |state| {
            failed(fixture.rows(state)).is_some()
        })
        .await;
    let row = failed(fixture.rows(&fixture.state())).unwrap();
    assert!(row.error.contains("connection refused"), "{row:?}");
    assert!(row.next.is_some());
    fixture.clock.set_ahead(61_000_000_000);
    fixture.serve("other", &[]).await;
    fixture.certificates(1).await;
    assert_eq!(fixture.orders(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_account_is_corrected_at_once() {
    let fixture = Fixture::start(40).await;
    // Pebble refuses an address that is not ASCII.
    fixture.set_email("öps@example.com").await;
    fixture
        .serve("web", &[(RULE, "Host(`a.example.com`)"), (HTTPS, "true")])
        .await;
    let is_refused = |row: &CertificateRow| row.error.contains("refuses the account");
    fixture
        .until("the account is refused", |state| {
            fixture.rows(state).iter().any(is_refused)
        })
        .await;
    fixture.set_email("ops@example.com").await;
    fixture.certificates(1).await;
    assert_eq!(fixture.orders(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_server_is_reported() {
    let mut fixture = Fixture::start(5).await;
    fixture.stop_server();
    fixture
        .serve("web", &[(RULE, "Host(`a.example.com`)"), (HTTPS, "true")])
        .await;
    let failed = |row: &CertificateRow| row.state == CertificateState::Failed;
    fixture
        .until("the order has failed", |state| {
            fixture.rows(state).iter().any(failed)
        })
        .await;
    let rows = fixture.rows(&fixture.state());
    assert!(
        rows[0].error.contains("https://127.0.51.5:14000/dir: "),
        "{rows:?}"
    );
    assert!(
        rows[0].error.to_lowercase().contains("connection refused"),
        "{rows:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_certificate_is_replaced_by_a_new_one() {
    let fixture = Fixture::start(4).await;
    let key = KeyPair::generate().unwrap();
    let mut old = CertificateParams::new(["a.example.com".to_string()]).unwrap();
    let day = Duration::from_secs(24 * 3600);
    let today = std::time::SystemTime::now();
    (old.not_before, old.not_after) = ((today - 70 * day).into(), (today + 20 * day).into());
    let (old, _) = bundle(&old.self_signed(&key).unwrap().pem(), &key.serialize_pem()).unwrap();
    fixture
        .secret(
            "old",
            &old,
            &[(CERTIFICATE_LABEL, "a.example.com"), (ACME_LABEL, IMPORTED)],
        )
        .await;
    fixture
        .serve("web", &[(RULE, "Host(`a.example.com`)"), (HTTPS, "true")])
        .await;
    fixture
        .until("the old one has gone", |state| !state.secrets.contains_key("old"))
        .await;
    let new = fixture.certificates(1).await;
    assert_eq!(
        read(new[0].as_bytes()).unwrap().names,
        from_title("a.example.com")
    );
    assert_eq!(fixture.orders(), 1);
}
