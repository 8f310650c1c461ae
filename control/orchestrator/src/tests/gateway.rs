//! Tests which services have a route, how the host names in a service's labels are resolved, and which
//! networks the gateway joins.

use std::sync::Arc;

use skep_model::gateway::IMAGE;
use skep_model::*;

use crate::gateway::{STRICT_LABEL, name_bindings, required_networks, routes};
use crate::indexed_table::Edit;
use crate::state::ClusterState;

const ROUTER: (&str, &str) = ("traefik.http.routers.web.rule", "Host(`a`)");
const HOST: &str = "000000000000000000000host";

/// Builds a swarm whose gateway is not in strict mode.
fn swarm() -> ClusterState {
    let mut state = ClusterState {
        cluster: Some(Arc::default()),
        ..ClusterState::default()
    };
    add(&mut state, "gate", &[], &[(STRICT_LABEL, "false")])
        .spec
        .task
        .container
        .image = IMAGE.into();
    state
}

/// Adds a service. A name such as `shop_web` puts the service in the stack `shop`, with the alias `web` on
/// each of its networks.
fn add<'a>(
    state: &'a mut ClusterState,
    name: &str,
    networks: &[&str],
    labels: &[(&str, &str)],
) -> Edit<'a, Service, ServiceId> {
    let mut service = Service {
        id: name.into(),
        ..Service::default()
    };
    let spec = &mut service.spec;
    let parts = name.split_once('_');
    spec.name = name.into();
    let stack = parts.map(|(stack, _)| ("com.docker.stack.namespace", stack));
    let labels = labels.iter().copied().chain(stack);
    spec.labels = labels.map(|(key, value)| (key.into(), value.into())).collect();
    for id in networks {
        spec.task.networks.push(NetworkAttachmentConfig {
            target: (*id).into(),
            aliases: parts.iter().map(|(_, alias)| alias.to_string()).collect(),
            ..NetworkAttachmentConfig::default()
        });
        let mut network = Network {
            id: (*id).into(),
            ..Network::default()
        };
        (network.spec.name, network.spec.driver) = (id.to_string(), "overlay".into());
        if *id != HOST {
            state.networks.insert(network.id.clone(), Arc::new(network));
        }
    }
    state.services.insert(name.into(), Arc::new(service));
    state.services.edit(name).unwrap()
}

/// Gives a service a `forwardAuth` middleware that calls `host`. Returns what `host` resolves to.
fn resolve_auth_host(state: &mut ClusterState, service: &str, host: &str) -> String {
    let key = "traefik.http.middlewares.auth.forwardAuth.address";
    state
        .services
        .edit(service)
        .unwrap()
        .spec
        .labels
        .insert(key.into(), format!(" http://{host}:9091/verify"));
    let items = routes(state);
    let hosts = match items.exposed.get(service) {
        Some(item) => &item.hosts,
        None => &items.gateways[service].hosts,
    };
    match hosts.get(&host.to_lowercase()) {
        Some(host) if host.error.is_empty() => format!("{} on {}", host.ids.join(","), host.network_id),
        Some(host) => host.error.clone(),
        None => "outside".into(),
    }
}

#[test]
fn host_name_resolves_within_networks_and_stack_of_label() {
    let state = &mut swarm();
    add(state, "a_web", &["public", "a_back"], &[ROUTER]);
    add(state, "a_auth", &["a_back", "public"], &[]);
    add(state, "b_web", &["public", "b_back"], &[ROUTER]);
    add(state, "b_auth", &["b_back"], &[]);
    add(state, "c_web", &["public"], &[ROUTER]);
    add(state, "d_web", &["d_back"], &[ROUTER]);
    for form in ["Auth", "tasks.auth", "auth.public", "a_auth", "auth."] {
        assert_eq!(
            resolve_auth_host(state, "a_web", form),
            "a_auth on public",
            "{form}"
        );
    }
    assert_eq!(resolve_auth_host(state, "c_web", "auth"), "a_auth on public");
    assert_eq!(resolve_auth_host(state, "b_web", "auth"), "b_auth on b_back");
    assert_eq!(
        Vec::from_iter(required_networks(state)),
        ["b_back", "d_back", "public"]
    );
    assert!(
        resolve_auth_host(state, "d_web", "auth")
            .starts_with("no network of service d_web has the name `auth`")
    );
    add(state, "e_auth", &["public"], &[]);
    assert!(resolve_auth_host(state, "c_web", "auth").contains("is ambiguous: it can mean a_auth or e_auth"));
    assert_eq!(resolve_auth_host(state, "a_web", "auth"), "a_auth on public");
}

#[test]
fn other_stack_cannot_capture_external_name() {
    let state = &mut swarm();
    add(state, "a_web", &["a_back"], &[ROUTER]);
    add(state, "b_login.example.com", &["b_back"], &[]);
    for name in ["login.example.com", "192.0.2.1", "nas"] {
        assert_eq!(resolve_auth_host(state, "a_web", name), "outside");
    }
    // `b_web` has a route, so the gateway joins `b_back`. The name now also resolves to a service there.
    add(state, "b_web", &["b_back"], &[ROUTER]);
    assert!(resolve_auth_host(state, "a_web", "login.example.com").contains("is ambiguous"));
    // Another stack cannot hijack the name by sharing a network with the caller, or by naming a network after
    // the domain.
    add(state, "b_sso.example.com", &["a_back"], &[ROUTER]);
    add(state, "b_id", &["example.com"], &[ROUTER]);
    add(state, "idp", &["example.com"], &[]);
    for client in ["a_web", "gate"] {
        for name in [
            "login.example.com",
            "sso.example.com",
            "id.example.com",
            "idp.example.com",
        ] {
            let meant = resolve_auth_host(state, client, name);
            assert!(meant.contains("outside of the swarm"), "{client}: {meant}");
        }
    }
    assert_eq!(
        resolve_auth_host(state, "b_web", "login.example.com"),
        "b_login.example.com on b_back"
    );
}

#[test]
fn full_service_name_resolves_to_that_service() {
    let state = &mut swarm();
    add(state, "a_web", &["public"], &[("traefik.enable", "true")]);
    add(state, "sso_auth", &["sso_back"], &[]);
    assert_eq!(
        resolve_auth_host(state, "a_web", "sso_auth"),
        "sso_auth on sso_back"
    );
    assert!(required_networks(state).contains(&NetworkId::from("sso_back")));
    // A service of stack `b` has the alias `sso_auth`, which is also the full name of another service.
    add(state, "b_sso_auth", &["public"], &[]);
    for client in ["a_web", "gate"] {
        assert_eq!(
            resolve_auth_host(state, client, "tasks.sso_auth"),
            "sso_auth on sso_back"
        );
    }
    add(state, "sso_auth", &["public"], &[]);
    for name in ["sso_auth", "sso_auth.public"] {
        assert_eq!(resolve_auth_host(state, "a_web", name), "sso_auth on public");
    }
    // `auth` must not resolve to a service outside the stack, because the stack's own `auth` may be deployed
    // a moment later.
    add(state, "auth", &["other"], &[]);
    add(state, "c_web", &["c_back"], &[ROUTER]);
    assert!(resolve_auth_host(state, "c_web", "auth").starts_with("no network of service c_web"));
    add(state, "c_auth", &["c_back"], &[]);
    assert_eq!(resolve_auth_host(state, "c_web", "auth"), "c_auth on c_back");
}

#[test]
fn gateway_labels_resolve_any_service_by_full_name() {
    let state = &mut swarm();
    add(state, "a_auth", &["a_back"], &[ROUTER]);
    add(state, "b_auth", &["b_back"], &[]);
    assert_eq!(resolve_auth_host(state, "gate", "auth"), "a_auth on a_back");
    assert_eq!(resolve_auth_host(state, "gate", "b_auth"), "b_auth on b_back");
    assert!(required_networks(state).contains(&NetworkId::from("b_back")));
    add(state, "b_web", &["b_back"], &[ROUTER]);
    assert!(resolve_auth_host(state, "gate", "auth").contains("is ambiguous"));
}

#[test]
fn router_label_implies_enable_only_if_gateway_allows() {
    let networks = |mut state: ClusterState| {
        add(&mut state, "a", &["implied"], &[ROUTER]);
        add(
            &mut state,
            "b",
            &["closed"],
            &[ROUTER, ("traefik.enable", "false")],
        );
        add(&mut state, "c", &["enabled"], &[("traefik.enable", "1")]);
        let has_strict_label = routes(&state).gateways["gate"].labels.contains_key(STRICT_LABEL);
        (
            Vec::from_iter(required_networks(&state).into_iter().cloned()).join(" "),
            has_strict_label,
        )
    };
    assert_eq!(networks(swarm()), ("enabled implied".into(), true));
    let mut unlabelled = swarm();
    unlabelled.services.edit("gate").unwrap().spec.labels.clear();
    assert_eq!(networks(unlabelled), ("enabled".into(), false));
}

#[test]
fn network_label_ignores_case() {
    let state = &mut swarm();
    let labels = [ROUTER, ("Traefik.Swarm.Network", "public")];
    add(state, "web", &["back", "public"], &labels);
    assert_eq!(Vec::from_iter(required_networks(state)), ["public"]);
}

#[test]
fn host_route_never_targets_the_routing_mesh() {
    let state = &mut swarm();
    add(state, "plex", &[HOST], &[("skep.http.port", "80")]);
    let host_error = |state: &ClusterState| routes(state).exposed["plex"].on_host.clone().unwrap().error;
    assert_eq!(host_error(state), "");
    state.services.edit("gate").unwrap().ports = vec![PortConfig {
        published_port: 80,
        ..PortConfig::default()
    }];
    assert!(host_error(state).contains("service gate publishes port 80"));
}

#[test]
fn a_host_name_stays_bound_to_its_stack() {
    for host in ["auth", "tasks.auth", "auth.public", "a_auth"] {
        let state = &mut swarm();
        add(state, "b_auth", &["public"], &[]);
        let deploy = |state: &mut ClusterState, name: &str, host: &str| {
            add(state, name, &["public"], &[ROUTER]);
            resolve_auth_host(state, name, host);
            name_bindings::update(state, &name.into());
            resolve_auth_host(state, name, host)
        };
        deploy(state, "a_web", host);
        for _ in 0..2 {
            add(state, "a_auth", &["public"], &[]);
            name_bindings::update(state, &"a_auth".into());
            assert_eq!(resolve_auth_host(state, "a_web", host), "a_auth on public");
            state.services.remove("a_auth");
            assert!(
                resolve_auth_host(state, "a_web", host).contains("which is gone"),
                "{host}"
            );
        }
        assert!(deploy(state, "a_new", host).contains("which is gone"), "{host}");
        assert_eq!(deploy(state, "a_web", "b_auth"), "b_auth on public");
        assert_eq!(deploy(state, "c_web", "auth"), "b_auth on public");
    }
}

#[test]
fn middlewares_and_load_balancers_keep_first_binding() {
    let state = &mut swarm();
    let own = [
        ROUTER,
        ("traefik.http.middlewares.own.compress", "true"),
        ("traefik.http.services.api.loadbalancer.server.port", "80"),
    ];
    add(state, "a_api", &["public"], &own);
    add(
        state,
        "b_sso",
        &["public"],
        &[("skep.http.middlewares.sso.compress", "true")],
    );
    let user = [
        (
            "traefik.http.routers.web.middlewares",
            "Own, sso, office@file, sso@file",
        ),
        ("traefik.http.routers.web.service", "api"),
    ];
    add(state, "a_web", &["public"], &user);
    name_bindings::update(state, &"a_web".into());
    state.services.remove("a_api");
    let office = "skep.http.middlewares.office.compress";
    state
        .services
        .edit("gate")
        .unwrap()
        .spec
        .labels
        .insert(office.into(), "true".into());
    name_bindings::update(state, &"gate".into());
    let item = &routes(state).exposed["a_web"];
    assert_eq!(item.bound_middlewares, ["office@file", "own"]);
    assert_eq!(item.bound_load_balancers, ["api"]);
}
