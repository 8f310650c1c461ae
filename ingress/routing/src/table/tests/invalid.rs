//! Tests that a router with access control and invalid labels does not leave its paths to an open router.

use super::*;

/// The statuses of `g/admin/x`, `g/` and `h/` in the router's stack, and of `other/admin/x` in another stack.
fn statuses(stack: &str, options: &[&str]) -> [u16; 4] {
    let lines: Vec<String> = options
        .iter()
        .map(|option| format!("routers.admin.{option}"))
        .collect();
    let mut lines: Vec<&str> = lines.iter().map(String::as_str).collect();
    lines.extend([
        "routers.g.rule=Host(`g`)",
        "middlewares.lan.ipallowlist.sourcerange=172.31.0.0/16",
    ]);
    let mut services = vec![web("g", &lines), web("h", &[]), web("other", &[])];
    for (service, stack) in services.iter_mut().zip([stack, stack, "other"]) {
        service.stack = stack.to_string();
    }
    let table = table(&[], services);
    let statuses =
        ["g/admin/x", "g/", "h/", "other/admin/x"].map(|url| status(&table, &get(&format!("http://{url}"))));
    assert_eq!(table.errors().contains_key("g"), statuses[0] != 403);
    statuses
}

#[test]
fn invalid_router_closes_routes_it_may_match() {
    for (rule, expected) in [
        (
            r"rule=Host(`g`) && PathRegexp(`^/admin/[\w-.]*`)",
            [403, 200, 200, 200],
        ),
        ("rule=Host(`g`) && PathRegexp(`^/admin/(`)", [503, 503, 200, 200]),
        ("rule=Host(`g`) && !PathRegexp(`(`)", [503, 503, 200, 200]),
        ("rule=Host(`g`) && PathPrefix(`/admin`", [503, 503, 200, 200]),
        ("rule=Hots(`g`) && PathPrefix(`/admin`)", [503, 200, 200, 200]),
        ("rule=Host(`x`) && Path(`/`) || Host(`g`", [503, 503, 503, 200]),
        ("rul=PathPrefix(`/admin`)", [503, 503, 503, 200]),
    ] {
        assert_eq!(statuses("shop", &[rule, "middlewares=lan"]), expected, "{rule}");
    }
    for priority in ["priority=high", "priorty=100"] {
        let options = [
            "rule=PathPrefix(`/admin`) && Host(`g`)",
            "middlewares=lan",
            priority,
        ];
        assert_eq!(statuses("shop", &options), [503, 200, 200, 200], "{priority}");
    }
}

#[test]
fn an_invalid_router_closes_no_more_than_necessary() {
    let rule = "rule=PathRegexp(`(`)";
    assert_eq!(statuses("shop", &[rule]), [200; 4]);
    assert_eq!(
        statuses("shop", &[rule, "middlewares=lan", "priority=1"]),
        [200; 4]
    );
    assert_eq!(statuses("", &[rule, "middlewares=lan"]), [503, 503, 200, 200]);
}

#[test]
fn the_status_says_that_a_rule_is_invalid() {
    for (rule, reason) in [
        ("Host(`g`", "its rule is invalid"),
        ("Header(`hunter2`)", "its rule is invalid"),
        ("Host(`g", "the backtick at the end of the value is missing"),
    ] {
        let errors = table(&[], vec![web("g", &[&format!("routers.g.rule={rule}")])]).errors();
        assert!(errors["g"][0].ends_with(reason), "{errors:?}");
    }
}

#[test]
fn errors_for_the_status_omit_the_values_of_labels() {
    for (label, expected) in [
        (
            "middlewares.m.forwardauth.address=htp://me:hunter2@auth",
            "router g is closed: its middleware `m` is wrong",
        ),
        (
            "middlewares.m.headers.customrequestheaders.x=a`: `hunter2\u{7}",
            "router g is closed: its middleware `m` is wrong",
        ),
        (
            "middlewares.other.compress=true",
            "router g is closed: there is no middleware `m`",
        ),
    ] {
        let errors = table(&[], vec![web("g", &["routers.g.middlewares=m", label])]).errors();
        assert_eq!(errors["g"][0], expected);
        assert!(!errors["g"].concat().contains("hunter2"), "{errors:?}");
    }
}
