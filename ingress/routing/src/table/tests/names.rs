//! Tests that a name in a label is resolved for the service that has the label, even if other stacks use the
//! same name.

use super::*;
use crate::feed::{ExposedService, Host};
use crate::middleware_chain::Step;
use crate::test_util::{forward, uptime};

const AUTH: &str = "middlewares.auth.forwardauth.address=http://Auth:9091/";

/// The service `STACK_NAME` with the router `STACK-NAME` for the host `NAME.STACK`. `auth` is the stack's own
/// service.
fn stack_service(stack: &str, name: &str, middlewares: &str, lines: &[&str]) -> ExposedService {
    let router = [
        format!("routers.{stack}-{name}.rule=Host(`{name}.{stack}`)"),
        format!("routers.{stack}-{name}.middlewares={middlewares}"),
    ];
    let mut service = web(name, &[&[router[0].as_str(), &router[1]], lines].concat());
    service.name = format!("{stack}_{name}");
    service.stack = stack.to_string();
    service.tasks[0].task_id = service.name.clone();
    let host = Host {
        display_names: format!("{stack}_auth"),
        ..Host::default()
    };
    service.hosts.insert("auth".to_string(), host);
    service
}

fn router<'a>(table: &'a Table, url: &str) -> &'a Router {
    match table.find(&get(url).request()) {
        RouteDecision::Router(router) => router,
        other => panic!("{url}: {other:?}"),
    }
}

/// Returns the authentication service that is called, or the reason why the route is closed.
fn auth_service(table: &Table, url: &str) -> String {
    let router = router(table, url);
    match router.chain.start().next(&get(url).request(), uptime(0)) {
        Step::Subrequest(question) => question.host.unwrap().display_names.clone(),
        _ => router.closed.clone().unwrap(),
    }
}

fn tasks(target: &Target) -> Vec<&str> {
    target.backends.iter().map(|task| task.task_id.as_str()).collect()
}

#[test]
fn each_stack_uses_its_own_auth_service() {
    let lines = [AUTH, "middlewares.safe.chain.middlewares=auth"];
    let services = vec![
        stack_service("a", "web", "auth", &lines),
        stack_service("b", "web", "safe", &lines),
        stack_service("b", "api", "auth@swarm", &[]),
        stack_service("c", "web", "auth", &[]),
        stack_service("c", "api", "safe", &[]),
    ];
    let table = table(&[], services);
    assert_eq!(auth_service(&table, "http://web.a"), "a_auth");
    assert_eq!(auth_service(&table, "http://web.b"), "b_auth");
    assert_eq!(auth_service(&table, "http://api.b"), "b_auth");
    for url in ["http://web.c", "http://api.c"] {
        let text = auth_service(&table, url);
        assert!(
            text.contains("is ambiguous: the services `a_web` and `b_web`"),
            "{text}"
        );
    }
}

#[test]
fn another_stack_does_not_replace_a_middleware_of_the_gateway() {
    let settings = ["skep.http.middlewares.auth.ipallowlist.sourcerange=10.0.0.0/8"];
    let services = vec![
        stack_service("a", "web", "auth", &[]),
        stack_service("a", "api", "auth@file", &[]),
        stack_service("b", "web", "auth", &["middlewares.auth.compress=true"]),
    ];
    let table = table(&settings, services);
    assert!(auth_service(&table, "http://web.a").contains("write `auth@file` or `auth@swarm`"));
    assert_eq!(status(&table, &get("http://api.a")), 403);
    assert_eq!(status(&table, &get("http://web.b")), 200);
}

#[test]
fn host_name_is_resolved_and_error_closes_route() {
    let mut service = stack_service("a", "web", "auth", &[AUTH]);
    let first = table(&[], vec![service.clone()]);
    service.hosts.get_mut("auth").unwrap().error = "`auth` is ambiguous".to_string();
    let second = Table::new(&feed(&[], vec![service.clone()]), Some(&first));
    assert!(auth_service(&second, "http://web.a").ends_with("`auth` is ambiguous"));
    let third = Table::new(
        &feed(&[], vec![stack_service("a", "web", "auth", &[AUTH])]),
        Some(&second),
    );
    assert_eq!(auth_service(&third, "http://web.a"), "a_auth");
    service.hosts.clear();
    let problems = table(&[], vec![service]).report().problems;
    assert!(
        problems[0].text.contains("no service has the name `auth`"),
        "{problems:?}"
    );
}

#[test]
fn each_stack_has_its_own_tasks_and_error_pages() {
    let pages = [
        "middlewares.pages.errors.status=500",
        "middlewares.pages.errors.service=web",
    ];
    let services = vec![
        stack_service("a", "web", "pages", &pages),
        stack_service("b", "web", "pages", &pages),
        stack_service("c", "api", "", &["routers.c-api.service=web"]),
    ];
    let table = table(&[], services);
    for (url, own) in [("http://web.a", "a_web"), ("http://web.b", "b_web")] {
        let router = router(&table, url);
        assert_eq!(tasks(&router.target), [own]);
        let mut run = router.chain.start();
        forward(&mut run, &get(url));
        let changes = run.response(http::StatusCode::INTERNAL_SERVER_ERROR, &http::HeaderMap::new());
        assert_eq!(
            tasks(table.target(&changes.page.unwrap().service).unwrap()),
            [own]
        );
    }
    assert!(state(&table, "c-api").contains("`web` is ambiguous: the services `a_web` and `b_web`"));
}

#[test]
fn stacks_share_equivalent_routers() {
    let both = |lines: &[&str]| {
        let lines = [&["routers.shop.rule=Host(`shop`)"], lines].concat();
        table(
            &[],
            vec![
                stack_service("blue", "web", "", &lines),
                stack_service("green", "web", "", &lines),
            ],
        )
    };
    assert_eq!(
        tasks(&router(&both(&[]), "http://shop").target),
        ["blue_web", "green_web"]
    );
    let guarded = both(&["routers.shop.middlewares=auth", AUTH]);
    assert!(auth_service(&guarded, "http://shop").contains("mean different middlewares"));
}

#[test]
fn report_lines_stay_short_with_many_name_collisions() {
    let stack = |number| {
        let stack = format!("s{number}");
        let rule = format!("routers.same.rule=Host(`{stack}`)");
        stack_service(&stack, "web", "auth", &[AUTH, &rule])
    };
    let table = table(&[], (0..3000).map(stack).collect());
    assert_eq!(auth_service(&table, "http://web.s2999"), "s2999_auth");
    let report = table.report();
    assert_eq!(report.routers.len(), 6000);
    assert!(report.routers.iter().all(|row| row.state.to_string().len() < 200));
}

#[test]
fn a_retry_finds_the_new_tasks_of_its_own_target() {
    let service = |stack: &str, name: &str, task: &str| {
        let mut service = stack_service(stack, name, "auth", &[AUTH]);
        service.tasks[0].task_id = task.to_string();
        service
    };
    let all = |task| {
        let names = [("a", "web"), ("b", "web"), ("c", "Shop")];
        names.map(|(stack, name)| service(stack, name, &format!("{stack}{task}")))
    };
    let old = table(&[], all(1).to_vec());
    let new = table(&[], all(2).to_vec());
    let renewed = |new: &Table, url| {
        new.current_router(router(&old, url))
            .map(|router| tasks(&router.target).concat())
    };
    assert_eq!(renewed(&new, "http://shop.c").as_deref(), Some("c2"));
    assert_eq!(renewed(&new, "http://web.a").as_deref(), Some("a2"));
    assert_eq!(renewed(&new, "http://web.b").as_deref(), Some("b2"));
    let without_a = table(&[], vec![service("b", "web", "b3")]);
    assert_eq!(renewed(&without_a, "http://web.a"), None);
    assert_eq!(renewed(&without_a, "http://web.b").as_deref(), Some("b3"));
}

#[test]
fn a_bound_name_does_not_resolve_to_another_stack() {
    let state_of = |service: &ExposedService| {
        state(
            &table(&[], vec![service.clone(), stack_service("b", "api", "", &[AUTH])]),
            "a-web",
        )
    };
    for (reference, bound) in [("Auth", "auth"), ("auth@file", "auth@file"), ("both", "auth")] {
        let mut service = stack_service(
            "a",
            "web",
            reference,
            &["middlewares.both.chain.middlewares=auth"],
        );
        assert_eq!(state_of(&service), "serves");
        service.bound_middlewares.push(bound.into());
        assert!(
            state_of(&service).starts_with("closed: there is no middleware"),
            "{reference}"
        );
    }
    let mut service = stack_service("a", "web", "", &["routers.a-web.service=api"]);
    assert_eq!(state_of(&service), "serves");
    service.bound_load_balancers.push("api".into());
    assert!(state_of(&service).ends_with("is gone"));
}
