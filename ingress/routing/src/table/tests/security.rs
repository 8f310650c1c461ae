//! Tests that no internal service becomes public, and that no route is served without its authentication.

use super::*;

const USERS: &str = "basicauth.users=a:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M=";

#[test]
fn only_enabled_services_are_reachable() {
    let rule = "traefik.http.routers.a.rule=PathPrefix(`/`)";
    let port = "traefik.http.services.a.loadbalancer.server.port=80";
    for lines in [
        &[rule, port][..],
        &[rule, port, "traefik.enable=false"],
        &[rule, port, "traefik.enable=yes"],
        &[rule, port, "traefik.enable="],
    ] {
        let table = table(&[], vec![service("a", lines)]);
        assert_eq!(describe_route(&table, &get("http://a/")), "", "{lines:?}");
    }
    let table = table(&[], vec![service("a", &[rule, port])]);
    assert_eq!(
        state(&table, "a"),
        "not served: its service has no label traefik.enable=true"
    );
}

#[test]
fn a_router_is_enough_unless_the_gateway_is_strict() {
    let rule = "traefik.http.routers.a.rule=PathPrefix(`/`)";
    let port = "traefik.http.services.a.loadbalancer.server.port=80";
    let with = |strict: &str, lines: &[&str]| {
        let table = table(
            &[&format!("skep.gateway.strict={strict}")],
            vec![service("a", lines)],
        );
        (
            describe_route(&table, &get("http://a/")),
            table.report().problems.len(),
        )
    };
    assert_eq!(with("false", &[rule, port]), ("a".to_string(), 0));
    assert_eq!(with("true", &[rule, port]), (String::new(), 1));
    assert_eq!(with("nonsense", &[rule, port]).0, "");
    assert_eq!(with("false", &[port]).0, "", "no label names a router");
    for label in [
        "traefik.enable=false",
        "traefik.enable=no",
        "traefik.enabled=false",
    ] {
        assert_eq!(with("false", &[rule, port, label]).0, "", "{label}");
    }
    // A middleware needs no traefik.enable either.
    let route_with = |lines: &[&str]| {
        let user = web("b", &["routers.b.middlewares=small"]);
        let table = table(&["skep.gateway.strict=false"], vec![service("a", lines), user]);
        describe_route(&table, &get("http://b/"))
    };
    let middleware = "traefik.http.middlewares.small.compress=true";
    assert_eq!(route_with(&[middleware]), "b");
    assert_eq!(route_with(&[middleware, "traefik.enable=false"]), "closed b");
}

#[test]
fn overlong_host_matches_no_rule() {
    let table = table(&[], vec![web("a", &["routers.a.rule=HostRegexp(`^a+$`)"])]);
    let way_of = |length| describe_route(&table, &get(&format!("http://{}/", "a".repeat(length))));
    assert_eq!(way_of(253), "a");
    assert_eq!(way_of(254), "");
}

#[test]
fn constraint_excludes_other_services() {
    let with = |name: &str, label: &str| {
        let mut service = web(name, &[&format!("routers.{name}.rule=Host(`{name}.com`)")]);
        service
            .labels
            .insert("traefik.constraint-label".to_string(), label.to_string());
        service
    };
    let table = table(
        &["skep.gateway.constraint=public"],
        vec![with("a", "public"), with("b", "internal"), web("c", &[])],
    );
    assert_eq!(describe_route(&table, &get("http://a.com")), "a");
    assert_eq!(describe_route(&table, &get("http://b.com")), "");
    assert_eq!(describe_route(&table, &get("http://c")), "");
    assert_eq!(
        state(&table, "b"),
        "not served: its service has no label traefik.constraint-label=public"
    );
}

#[test]
fn any_middleware_error_closes_route() {
    let wrong: [&[&str]; 8] = [
        &[],
        &["middlewares.auth.basicauth.users=ops:plain"],
        &["middlewares.auth.basicauth.usersfile=/users"],
        &["middlewares.auth.digestauth.users=a:b:c"],
        &["middlewares.auth.plugin.oidc.secret=x"],
        &["middlewares.auth.chain.middlewares=missing@file"],
        &["middlewares.auth.ipallowlist.ipstrategy.depth=1"],
        &[
            "middlewares.auth.errors.service=missing",
            "middlewares.auth.errors.status=404",
        ],
    ];
    for lines in wrong {
        let router = [
            "routers.a.rule=Host(`a.com`) && PathPrefix(`/admin`)",
            "routers.a.middlewares=auth@file",
        ];
        let open = web("b", &["routers.b.rule=Host(`a.com`)"]);
        let table = table(&[], vec![web("a", &[&router[..], lines].concat()), open]);
        assert_eq!(
            describe_route(&table, &get("http://a.com/admin")),
            "closed a",
            "{lines:?}"
        );
        assert_eq!(
            describe_route(&table, &get("http://a.com/ADMIN")),
            "closed a",
            "{lines:?}"
        );
        assert_eq!(describe_route(&table, &get("http://a.com/")), "b");
        let RouteDecision::Router(router) = table.find(&get("http://a.com/admin").request()) else {
            panic!();
        };
        let reply = crate::test_util::reply(&mut router.chain.start(), &get("http://a.com/admin"));
        assert_eq!(reply.status, 503, "also if the caller ignores `closed`");
    }
}

/// Two routers to one service, the usual way to put a password before a part of it. Traefik decodes and
/// resolves paths as we do, but takes `/ADMIN`, `/%2Fadmin` and `/x/..%2fadmin` for other paths: they go to
/// the open router there.
#[test]
fn path_variants_do_not_bypass_auth() {
    let shop = web(
        "shop",
        &[
            "routers.open.rule=Host(`a.com`)",
            "routers.static.rule=Host(`a.com`) && PathPrefix(`/static/files`)",
            "routers.admin.rule=Host(`a.com`) && PathPrefix(`/admin`)",
            "routers.admin.middlewares=auth",
            &format!("middlewares.auth.{USERS}"),
        ],
    );
    let table = table(&[], vec![shop]);
    let spellings = [
        "/admin",
        "/admin/x",
        "/%61dmin",
        "/x/../admin",
        "/x/%2e%2e/admin",
        "/x/%2E./admin",
        "//admin",
        "/./admin",
        "/ADMIN",
        "/Admin/x",
        "/%2Fadmin",
        "/.%2fadmin",
        "/admin;v=1",
        "/%41dmin",
        "/\\admin",
        "/static/files/../../admin",
        "/static/files/%2e%2e/%2e%2e/admin",
    ];
    for path in spellings {
        assert_eq!(
            describe_route(&table, &get(&format!("http://a.com{path}"))),
            "admin",
            "{path}"
        );
    }
    for path in [
        "/static/files/..%2f..%2fadmin",
        "/x/..;/admin",
        "/x/..%5cadmin",
        "/%zz/../admin",
    ] {
        assert_eq!(
            describe_route(&table, &get(&format!("http://a.com{path}"))),
            "",
            "{path}"
        );
    }
    for (path, router) in [
        ("/", "open"),
        ("/administrators", "admin"),
        ("/static/files/ADMIN", "static"),
        ("/a%2Fb", "open"),
    ] {
        assert_eq!(
            describe_route(&table, &get(&format!("http://a.com{path}"))),
            router,
            "{path}"
        );
    }
}

/// In Traefik, the open router takes `/ADMIN`: it is not `/admin`.
#[test]
fn negated_path_excludes_every_variant() {
    let shop = web(
        "shop",
        &[
            "routers.open.rule=Host(`a.com`) && !PathPrefix(`/admin`)",
            "routers.admin.rule=Host(`a.com`) && PathPrefix(`/admin`)",
            "routers.admin.middlewares=auth",
            &format!("middlewares.auth.{USERS}"),
        ],
    );
    let table = table(&[], vec![shop]);
    for path in ["/admin", "/ADMIN", "/%2Fadmin", "//admin"] {
        assert_eq!(
            describe_route(&table, &get(&format!("http://a.com{path}"))),
            "admin",
            "{path}"
        );
    }
    assert_eq!(describe_route(&table, &get("http://a.com/shop")), "open");
}

/// In Traefik, http://a.com/admin is open here.
#[test]
fn plain_http_does_not_bypass_auth() {
    let shop = |name: &str| {
        web(
            "shop",
            &[
                "routers.open.rule=Host(`a.com`)",
                &format!("routers.{name}.rule=Host(`a.com`) && PathPrefix(`/admin`)"),
                &format!("routers.{name}.tls=true"),
                &format!("routers.{name}.middlewares=auth"),
                &format!("middlewares.auth.{USERS}"),
            ],
        )
    };
    let table = table(&[], vec![shop("admin")]);
    assert_eq!(
        describe_route(&table, &get("http://a.com/admin")),
        "https://a.com/admin"
    );
    assert_eq!(describe_route(&table, &get("https://a.com/admin")), "admin");
    assert_eq!(describe_route(&table, &get("http://a.com/")), "open");
}

#[test]
fn guarded_router_wins_tie() {
    let guarded = web(
        "z",
        &[
            "routers.z.rule=Host(`a.com`)",
            "routers.z.middlewares=auth",
            &format!("middlewares.auth.{USERS}"),
        ],
    );
    let table = table(&[], vec![web("a", &["routers.a.rule=Host(`a.com`)"]), guarded]);
    assert_eq!(describe_route(&table, &get("http://a.com")), "z");
}

#[test]
fn traefik_internal_services_expose_nothing() {
    let with = |service: &str, more: &[&str]| {
        let service = format!("routers.api.service={service}");
        let api = web(
            "traefik",
            &[&["routers.api.rule=Host(`t.com`)", &service], more].concat(),
        );
        table(
            &[],
            vec![
                api,
                web(
                    "rest",
                    &["routers.rest.rule=PathPrefix(`/`)", "routers.rest.priority=1"],
                ),
            ],
        )
    };
    let open = with("api@internal", &[]);
    assert_eq!(describe_route(&open, &get("http://t.com")), "rest");
    assert_eq!(
        state(&open, "api"),
        "not served: `api@internal` is a part of Traefik, and not needed with this gateway"
    );
    let guarded = with(
        "api@internal",
        &[
            "routers.api.middlewares=auth",
            &format!("middlewares.auth.{USERS}"),
        ],
    );
    assert_eq!(describe_route(&guarded, &get("http://t.com")), "closed api");
    let redirect = with(
        "noop@internal",
        &[
            "routers.api.middlewares=tls",
            "middlewares.tls.redirectscheme.scheme=https",
        ],
    );
    let RouteDecision::Router(router) = redirect.find(&get("http://t.com").request()) else {
        panic!();
    };
    assert_eq!(
        crate::test_util::reply(&mut router.chain.start(), &get("http://t.com")).status,
        302
    );
    assert!(router.target.backends.is_empty());
}
