//! Tests what happens when several services define the same name (compare Traefik's `pkg/provider/merge.go`).

use super::*;

#[test]
fn identical_services_are_merged() {
    let lines = [
        "routers.shop.rule=Host(`a.com`)",
        "services.shop.loadbalancer.passhostheader=false",
    ];
    let with = |name: &str| {
        let mut service = web("shop", &lines);
        service.name = name.to_string();
        service.id = name.to_string();
        service.tasks[0].task_id = name.to_string();
        service
    };
    let both = table(&[], vec![with("green"), with("blue")]);
    assert_eq!(describe_route(&both, &get("http://a.com")), "shop");
    let tasks: Vec<&str> = both
        .target("shop")
        .unwrap()
        .backends
        .iter()
        .map(|task| task.task_id.as_str())
        .collect();
    assert_eq!(tasks, ["blue", "green"]);
    let mut other = with("red");
    other.labels.insert(
        "traefik.http.services.shop.loadbalancer.passhostheader".to_string(),
        "true".to_string(),
    );
    let three = table(&[], vec![with("green"), with("blue"), other]);
    assert_eq!(describe_route(&three, &get("http://a.com")), "closed shop");
    assert_eq!(
        state(&three, "shop"),
        "closed: the services `blue` and `red` define `shop` with different labels"
    );
}

#[test]
fn conflicting_routers_are_not_served() {
    let with = |name: &str, more: &[&str]| {
        let rule = format!("routers.web.rule=Host(`{name}.com`)");
        web(name, &[&[rule.as_str()], more].concat())
    };
    let both = table(
        &[],
        vec![
            with("a", &[]),
            with("b", &[]),
            web("c", &["routers.c.rule=PathPrefix(`/`)", "routers.c.priority=1"]),
        ],
    );
    assert_eq!(
        describe_route(&both, &get("http://a.com")),
        "c",
        "as if it was not there"
    );
    assert_eq!(
        state(&both, "web"),
        "not served: the services `a` and `b` define it with different labels"
    );
    let guard = [
        "routers.web.middlewares=in",
        "middlewares.in.ipallowlist.sourcerange=10.0.0.0/8",
    ];
    let guarded = table(
        &[],
        vec![
            with("a", &guard),
            with("b", &guard),
            web("c", &["routers.c.rule=PathPrefix(`/`)", "routers.c.priority=1"]),
        ],
    );
    assert_eq!(
        describe_route(&guarded, &get("http://a.com")),
        "closed web",
        "nobody else gets what it guards"
    );
}

#[test]
fn different_middlewares_with_one_name_close_the_routes_of_others() {
    let with = |name: &str, range: &str| {
        let rule = format!("routers.{name}.rule=Host(`{name}.com`)");
        let list = format!("routers.{name}.middlewares=in");
        web(
            name,
            &[
                &rule,
                &list,
                &format!("middlewares.in.ipallowlist.sourcerange={range}"),
            ],
        )
    };
    let equal = table(&[], vec![with("a", "10.0.0.0/8"), with("b", "10.0.0.0/8")]);
    assert_eq!(describe_route(&equal, &get("http://a.com")), "a");
    let third = web("c", &["routers.c.rule=Host(`c.com`)", "routers.c.middlewares=in"]);
    let agreed = table(
        &[],
        vec![with("a", "10.0.0.0/8"), with("b", "10.0.0.0/8"), third.clone()],
    );
    assert_eq!(describe_route(&agreed, &get("http://c.com")), "c");
    let all = table(&[], vec![with("a", "10.0.0.0/8"), with("b", "0.0.0.0/0"), third]);
    assert_eq!(status(&all, &get("http://a.com")), 403);
    assert_eq!(status(&all, &get("http://b.com")), 200);
    assert_eq!(describe_route(&all, &get("http://c.com")), "closed c");
    assert!(state(&all, "c").contains("the services `a` and `b` define it with different labels"));
}

#[test]
fn gateway_middlewares_act_as_file_provider() {
    let settings = ["skep.http.middlewares.tag.headers.customrequestheaders.x=own"];
    let with = |name: &str, reference: &str| {
        let lines = [
            format!("routers.{name}.rule=Host(`{name}.com`)"),
            format!("routers.{name}.middlewares={reference}"),
        ];
        web(name, &[&lines[0], &lines[1]])
    };
    let mut shared = with("a", "tag");
    shared.labels.insert(
        "traefik.http.middlewares.tag.headers.customrequestheaders.x".to_string(),
        "shared".to_string(),
    );
    let value = |services: Vec<crate::feed::ExposedService>, host: &str| {
        let table = table(&settings, services);
        let test_request = get(host);
        let RouteDecision::Router(router) = table.find(&test_request.request()) else {
            panic!("{table:?}");
        };
        let changes = crate::test_util::forward(&mut router.chain.start(), &test_request);
        crate::test_util::headers(&Default::default(), &changes.headers).concat()
    };
    assert_eq!(value(vec![shared.clone()], "http://a.com"), "x: shared");
    assert_eq!(
        value(vec![shared, with("b", "tag@file")], "http://b.com"),
        "x: own"
    );
    assert_eq!(value(vec![with("c", "Tag@docker")], "http://c.com"), "x: own");
}

/// Defining a middleware does not ask for a route.
#[test]
fn a_service_can_define_middlewares_without_being_reachable() {
    let lines = [
        "traefik.http.routers.secret.rule=PathPrefix(`/`)",
        "skep.http.middlewares.office.ipallowlist.sourcerange=192.0.2.0/24",
    ];
    let user = web(
        "a",
        &["routers.a.rule=Host(`a.com`)", "routers.a.middlewares=office"],
    );
    let table = table(&[], vec![service("internal", &lines), user]);
    assert_eq!(describe_route(&table, &get("http://a.com")), "a");
    assert_eq!(describe_route(&table, &get("http://b.com")), "");
}
