//! Tests the table of labels, and that `docs/reference/labels.md` agrees with it.

use super::value::Type;
use super::*;

fn check(scope: Scope, label: &str) -> Result<(), InvalidValue> {
    let (key, value) = label.split_once('=').unwrap();
    let entry = Entry { scope, key, value };
    entry.check_key().and_then(|()| entry.check_value())
}

#[test]
fn invalid_key_gets_a_suggestion() {
    for (scope, label, expected) in [
        (
            Scope::Service,
            "skep.ingres.allow=all",
            "mean skep.ingress.allow?",
        ),
        (
            Scope::Service,
            "Skep.Ingress.Allow=all",
            "mean skep.ingress.allow?",
        ),
        (Scope::Service, "skep.failover=1m", "mean skep.volume.failover?"),
        (
            Scope::Service,
            "skep.http.router.a.rule=x",
            "mean skep.http.routers.a.rule?",
        ),
        (Scope::Service, "skep.network.out=x", "mean skep.network.egress?"),
        (
            Scope::Service,
            "skep.network.ingress=x",
            "mean skep.network.from?",
        ),
        (Scope::Service, "skep.something=x", "docs/reference/labels.md"),
        (Scope::Service, "skep.docker-socket=engine", "--container-label"),
        (
            Scope::Service,
            "skep.gateway.strict=true",
            "belongs on the gateway",
        ),
        (Scope::TaskContainer, "skep.ingress.allow=all", "deploy.labels"),
        (
            Scope::Network,
            "skep.network.encrypt=true",
            "belongs on the swarm",
        ),
        (
            Scope::PlainContainer,
            "skep.docker-socket=docker",
            "expected skep or engine",
        ),
    ] {
        let error = check(scope, label).unwrap_err().to_string();
        assert!(error.contains(expected), "{label}: {error}");
    }
}

#[test]
fn a_typo_in_the_prefix_only_warns() {
    assert_eq!(check(Scope::Service, "skpe.ingress.allow=all"), Ok(()));
    let labels = ["skpe.ingress.allow", "step.number"].map(|key| (key.to_string(), String::new()));
    assert_eq!(warnings(entries(Scope::Service, &labels.into())).len(), 1);
}

#[test]
fn other_separators_only_warn() {
    for (key, meant) in [
        ("skep_network_isolate", Some("skep.network.isolate")),
        ("SKEP-NETWORK-PREFER-LOCAL", Some("skep.network.prefer-local")),
        ("skep_test", None),
    ] {
        let labels = [(key.to_string(), "on".to_string())].into();
        let expected = meant.map(|meant| format!("label {key} has no effect (did you mean {meant}?)"));
        assert_eq!(
            warnings(entries(Scope::Network, &labels)),
            Vec::from_iter(expected)
        );
    }
}

#[test]
fn all_durations_have_one_syntax() {
    for label in LABELS
        .iter()
        .filter(|label| matches!(label.value, Type::Duration(..) | Type::AnyDuration))
    {
        for text in ["1m", "1min", "60s", "0.5min30s"] {
            assert_eq!(
                parse_duration(label.name, text),
                Some(60_000_000_000),
                "{}={text}",
                label.name
            );
        }
    }
}

#[test]
fn values_are_checked() {
    let is_valid = |label| check(Scope::Gateway, &format!("skep.volume.{label}")).is_ok();
    for label in
        "backup=false backup=@hourly backup-pause=30s replication=true failover=5m failover=never".split(' ')
    {
        assert!(is_valid(label), "{label}");
    }
    for label in "backup=off backup-pause=0 backup-pause=1h replication=on replication=0 replication= replication-pause=1h failover=5s".split(' ') {
        assert!(!is_valid(label), "{label}");
    }
}

#[test]
fn yes_has_one_spelling() {
    for label in LABELS {
        for word in ["on", "yes", "always"] {
            assert!(
                !label.keywords.contains(&word),
                "{}: use true, not {word}",
                label.name
            );
        }
    }
    let error = check(Scope::Service, "skep.volume.backup=on")
        .unwrap_err()
        .to_string();
    assert!(error.contains("expected true, false or a schedule"), "{error}");
}

#[test]
fn the_reference_is_up_to_date() {
    let row = |label: &Label| {
        let scopes: Vec<&str> = label.scopes.iter().map(|scope| scope.noun()).collect();
        let values = label.value.describe(label.keywords);
        format!(
            "| `{}` | {} | {values} | {} | {} |\n",
            label.name,
            scopes.join(", "),
            label.default,
            label.description
        )
    };
    let rows = LABELS.iter().map(row).collect::<Vec<_>>().concat();
    let reference = include_str!("../../../../docs/reference/labels.md");
    assert!(
        reference.ends_with(&format!("---|\n{rows}")),
        "the table in docs/reference/labels.md must have these rows:\n{rows}"
    );
}
