//! Tests the parsing of labels, with and without Traefik's defaults.

use super::routers::TlsSpec;
use super::*;
use crate::known_labels::{self, Support};
use crate::test_util::labels;

fn read_lines(lines: &[&str]) -> ParsedLabels {
    parse("shop_web", &labels(lines))
}

/// Grade, label and text of each problem.
fn problems(parsed: &ParsedLabels) -> Vec<String> {
    let line = |problem: &Problem| format!("{:?} {}: {}", problem.severity, problem.label, problem.text);
    parsed.problems.iter().map(line).collect()
}

/// A misspelt `middlewares` must not open a route without its password.
#[test]
fn an_unknown_label_closes_its_router() {
    let parsed = read_lines(&[
        "traefik.enable=true",
        "traefik.http.routers.a.midlewares=auth",
        "traefik.http.routers.b.rule=Host(`b.example.com`)",
        "traefik.http.services.a.loadbalancer.server.port=80",
    ]);
    let refused = parsed
        .routers
        .iter()
        .map(|router| (&*router.name, router.refused.as_ref().map(|error| &*error.0)));
    let refused: Vec<_> = refused.collect();
    assert_eq!(
        refused,
        [("a", Some("there is no label `midlewares`")), ("b", None)]
    );
}

#[test]
fn one_label_is_enough_for_a_route() {
    let parsed = read_lines(&["skep.http.port=80"]);
    assert_eq!(parsed.exposure, Exposure::Yes);
    assert_eq!((parsed.routers.len(), parsed.targets.len()), (1, 1));
    let router = &parsed.routers[0];
    assert_eq!(
        (router.name.as_str(), router.text.as_str()),
        ("shop-web", "Host(`shop-web`)")
    );
    assert_eq!(router.service, ServiceRef::Named("shop-web".to_string()));
    assert_eq!(parsed.targets[0].port, Ok(80));
    assert!(parsed.problems.is_empty());
}

#[test]
fn skep_labels_equal_and_override_traefik_labels() {
    let parsed = read_lines(&[
        "skep.http.routers.web.rule=Host(`new`)",
        "traefik.http.routers.Web.rule=Host(`old`)",
        "TRAEFIK.HTTP.Routers.web.entryPoints=https, http",
        "skep.http.services.web.loadbalancer.server.port=8080",
        "traefik.http.routers.web.priority=-3",
    ]);
    let router = &parsed.routers[0];
    assert_eq!((router.text.as_str(), router.priority), ("Host(`new`)", -3));
    assert_eq!(router.entry_points, ["https", "http"]);
    assert_eq!(
        problems(&parsed),
        ["Warning traefik.http.routers.Web.rule: is written twice; the value of `skep.` counts"]
    );
}

#[test]
fn exposure_is_opt_in() {
    let exposure = |lines: &[&str]| read_lines(lines).exposure;
    let rule = "traefik.http.routers.a.rule=Host(`a`)";
    assert_eq!(exposure(&[]), Exposure::No);
    assert_eq!(exposure(&["skep.drain=5s", "com.example=1"]), Exposure::No);
    assert_eq!(exposure(&["traefik.enable=false", rule]), Exposure::No);
    assert_eq!(exposure(&[rule]), Exposure::Implied);
    assert_eq!(
        exposure(&["traefik.enabled=false", rule]),
        Exposure::Misconfigured
    );
    assert_eq!(exposure(&["traefik.enable=yes", rule]), Exposure::Misconfigured);
    assert_eq!(exposure(&["traefik.enable=True", rule]), Exposure::Yes);
    assert_eq!(
        exposure(&["traefik.enable=false", "skep.http.port=80"]),
        Exposure::Yes
    );
    assert_eq!(exposure(&["skep.http.middlewares.a.compress=true"]), Exposure::No);
    assert!(
        problems(&read_lines(&["traefik.enable=false", "traefik.http.rooters.a=b"])).is_empty(),
        "the service did not opt in"
    );
}

#[test]
fn unknown_and_unsupported_labels_are_reported() {
    let parsed = read_lines(&[
        "traefik.enable=true",
        "traefik.http.routers.a.entrypoint=web",
        "traefik.http.routers.a.tls.options=mtls@file",
        "traefik.http.services.a.loadbalancer.server.port=80",
        "traefik.http.services.a.loadbalancer.healthcheck.path=/up",
        "traefik.tcp.routers.db.rule=HostSNI(`*`)",
        "traefik.what.ever=1",
    ]);
    assert_eq!(
        problems(&parsed),
        [
            "Error traefik.http.routers.a.entrypoint: there is no such label; is it `traefik.http.routers.a.entrypoints`?",
            "Note traefik.http.routers.a.tls.options: `default` is fine. Other options could require client certificates, so the route is closed",
            "Note traefik.http.services.a.loadbalancer.healthcheck.path: Ignored: the health check of the service decides",
            "Error traefik.tcp.routers.db.rule: is not supported. Publish the port instead",
            "Error traefik.what.ever: there is no such label",
            "Warning traefik.tcp.routers.db.rule: a published port replaces this router. Its first number is the port of Traefik's entry point",
        ]
    );
    assert!(parsed.routers[0].refused.is_some());
    assert!(
        parsed
            .problems
            .iter()
            .all(|problem| problem.service == "shop_web")
    );
}

#[test]
fn suggests_v3_syntax_for_v2_rules() {
    let parsed = read_lines(&[
        "traefik.enable=true",
        "traefik.http.routers.a.rule=Host(`a.com`, `b.com`)",
    ]);
    assert_eq!(
        parsed.problems[0].suggestions,
        ["traefik.http.routers.a.rule=Host(`a.com`) || Host(`b.com`)"]
    );
    assert_eq!(
        parsed.routers[0].priority, 22,
        "the length of what is written counts"
    );
}

#[test]
fn parses_tls_domains() {
    let tls = |lines: &[&str]| {
        read_lines(&[&["traefik.enable=true"], lines].concat()).routers[0]
            .tls
            .clone()
    };
    assert_eq!(tls(&["traefik.http.routers.a.rule=Host(`a`)"]), None);
    assert_eq!(
        tls(&["traefik.http.routers.a.tls=true"]),
        Some(TlsSpec::default())
    );
    assert_eq!(
        tls(&["traefik.http.routers.a.tls.certresolver=le"]),
        Some(TlsSpec::default())
    );
    assert_eq!(
        tls(&[
            "traefik.http.routers.a.tls=false",
            "traefik.http.routers.a.tls.certresolver=le"
        ]),
        None
    );
    let domains = tls(&[
        "traefik.http.routers.a.tls.domains[0].main=A.com",
        "traefik.http.routers.a.tls.domains[0].sans=www.a.com, *.a.com",
        "traefik.http.routers.a.tls.domains[1].main=b.com",
    ]);
    assert_eq!(
        domains.unwrap().domains,
        ["a.com", "www.a.com", "*.a.com", "b.com"]
    );
}

#[test]
fn parses_load_balancer_options() {
    let target = |lines: &[&str]| {
        let lines: Vec<String> = lines
            .iter()
            .map(|line| format!("traefik.http.services.a.loadbalancer.{line}"))
            .collect();
        read_lines(&lines.iter().map(String::as_str).collect::<Vec<_>>())
            .targets
            .remove(0)
    };
    let full = target(&[
        "server.port=443",
        "server.scheme=https",
        "passhostheader=false",
        "sticky.cookie=true",
    ]);
    assert_eq!(
        (full.port, full.scheme, full.passes_host),
        (Ok(443), Scheme::Https, false)
    );
    assert_eq!(
        target(&["server.port=443", "server.scheme=HTTPS"]).scheme,
        Scheme::Https
    );
    let sticky = full.sticky.unwrap();
    assert!(
        sticky.name.starts_with('_') && sticky.attributes == "; Path=/",
        "{sticky:?}"
    );
    let named = target(&[
        "server.port=80",
        "sticky.cookie.name=lb",
        "sticky.cookie.secure=true",
        "sticky.cookie.httponly=1",
        "sticky.cookie.samesite=Lax",
        "sticky.cookie.maxage=60",
        "sticky.cookie.path=/x",
    ]);
    let attributes = "; Path=/x; Max-Age=60; HttpOnly; Secure; SameSite=Lax".to_string();
    assert_eq!(
        named.sticky,
        Some(Sticky {
            name: "lb".to_string(),
            attributes
        })
    );
    assert!(
        target(&["passhostheader=true"])
            .port
            .unwrap_err()
            .to_string()
            .contains("traefik.http.services.a.loadbalancer.server.port=80")
    );
    for wrong in [
        "server.port=0",
        "server.port=http",
        "server.scheme=ftp",
        "server.url=http://10.0.0.1",
    ] {
        assert!(
            target(&["server.port=80", wrong]).port.is_err() || wrong.contains("server.port"),
            "{wrong}"
        );
    }
    assert!(target(&["server.port=http"]).port.is_err());
}

#[test]
fn suggests_current_labels_for_v1_labels() {
    let parsed = read_lines(&[
        "traefik.enable=true",
        "traefik.port=8080",
        "traefik.frontend.rule=Host:a.com,www.a.com;PathPrefixStrip:/shop",
        "traefik.frontend.entryPoints=http,https",
        "traefik.frontend.auth.basic.users=ops:$apr1$x",
        "traefik.docker.network=web",
    ]);
    assert!(parsed.routers.is_empty());
    let problem = parsed
        .problems
        .iter()
        .find(|problem| problem.severity == Severity::Error)
        .unwrap();
    assert_eq!(
        problem.suggestions,
        [
            "traefik.enable=true",
            "traefik.http.routers.shop-web.rule=(Host(`a.com`) || Host(`www.a.com`)) && PathPrefix(`/shop`)",
            "traefik.http.routers.shop-web.entrypoints=http,https",
            "traefik.http.routers.shop-web.tls=true",
            "traefik.http.services.shop-web.loadbalancer.server.port=8080",
            "traefik.http.routers.shop-web.middlewares=shop-web-strip,shop-web-auth",
            "traefik.http.middlewares.shop-web-strip.stripprefix.prefixes=/shop",
            "traefik.http.middlewares.shop-web-auth.basicauth.users=ops:$apr1$x",
        ]
    );
    // What is shown works.
    let suggested: Vec<&str> = problem
        .suggestions
        .iter()
        .map(String::as_str)
        .filter(|line| !line.contains("apr1"))
        .collect();
    assert!(
        read_lines(&suggested).problems.is_empty(),
        "{:?}",
        read_lines(&suggested).problems
    );
}

#[test]
fn translates_v1_segments() {
    let parsed = read_lines(&[
        "traefik.admin.frontend.rule=Host:admin.a.com",
        "traefik.admin.port=81",
        "traefik.web.frontend.rule=Host:a.com",
        "traefik.port=80",
    ]);
    assert_eq!(parsed.exposure, Exposure::Misconfigured);
    let lines = &parsed.problems[0].suggestions;
    for line in [
        "traefik.http.routers.shop-web-admin.rule=Host(`admin.a.com`)",
        "traefik.http.services.shop-web-admin.loadbalancer.server.port=81",
        "traefik.http.routers.shop-web-web.rule=Host(`a.com`)",
        "traefik.http.services.shop-web-web.loadbalancer.server.port=80",
    ] {
        assert!(lines.iter().any(|written| written == line), "{line} in {lines:?}");
    }
    let both = read_lines(&[
        "traefik.enable=true",
        "traefik.port=80",
        "traefik.http.routers.a.rule=Host(`a`)",
    ]);
    assert_eq!(
        problems(&both),
        ["Note traefik.port: is for Traefik v1, and ignored"]
    );
}

/// The list of labels and the code agree.
#[test]
fn every_supported_label_has_an_effect() {
    let labels = known_labels::all()
        .iter()
        .filter(|label| label.support == Support::Yes);
    let labels: Vec<_> = labels
        .filter(|label| label.key.starts_with("http.routers.") || label.key.starts_with("http.services."))
        .collect();
    assert!(labels.len() > 15);
    for label in labels {
        let key = label.key.replace("[*]", "[0]").replace('*', "x");
        let mut lines = vec![
            "traefik.http.routers.x.rule=HostRegexp(`a`)",
            "traefik.http.services.x.loadbalancer.server.port=1",
            "traefik.http.services.x.loadbalancer.sticky.cookie=true",
        ];
        if key.ends_with("sticky.cookie") {
            lines.pop();
        }
        let before = read_lines(&lines);
        let line = format!("traefik.{key}={}", label.example);
        lines.push(&line);
        let after = read_lines(&lines);
        let text = |parsed: &ParsedLabels| format!("{:?} {:?}", parsed.routers, parsed.targets);
        assert_ne!(text(&before), text(&after), "{line}");
    }
}
