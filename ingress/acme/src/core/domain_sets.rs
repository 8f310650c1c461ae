//! Groups the host names that need certificates into sets. One certificate is ordered for each set. The names
//! in a gateway router's `tls.domains` form one set. Without `tls.domains`, each name in the router's rule
//! forms its own set.
//!
//! A name belongs to the stack that has a route for it. No other stack can put that name into a set. A
//! failing name in one stack therefore cannot fail another stack's order.
//!
//! A wildcard in the gateway's settings belongs to no stack. It forms its own set, and replaces the names
//! that it covers.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::HostResolution;
use skep_model::shell::{inline, quote};
use skep_orchestrator::gateway::routes;
use skep_orchestrator::state::ClusterState;
use skep_routing::certificate::{Names, covers};
use skep_routing::feed::{ExposedService, Feed, Host, Hosts};
use skep_routing::table::Table;

use super::dns_challenge::DnsChallenges;

/// The max number of names that Let's Encrypt allows in one certificate.
const MAX_NAMES: usize = 100;

/// The names of one certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DesiredCertificate {
    pub names: Names,
    /// The stacks that need the certificate. A service without a stack counts as a stack. Only a certificate
    /// with a single name can have several owners.
    pub owners: BTreeSet<String>,
}

impl DesiredCertificate {
    /// Returns the reason why the certificate cannot be ordered, if any. `port_error` comes from
    /// [`super::settings::port_error`].
    pub fn blocker(&self, dns: &DnsChallenges, port_error: Option<&str>) -> Option<String> {
        let name = self.names.iter().find(|name| dns.find(name).is_none())?;
        match name.strip_prefix("*.") {
            Some(domain) => Some(format!(
                "a wildcard needs a DNS provider: run {}",
                inline(&format!("skep gateway dns-challenge set {}", quote(domain)))
            )),
            None => port_error.map(str::to_string),
        }
    }
}

/// The names that one stack wants certificates for.
#[derive(Debug, Default)]
struct StackNames {
    sets: Vec<Names>,
    /// The names that one of the stack's routers may match.
    routed: Names,
}

/// Builds the gateway's routing table, to find the host names that need certificates, and the routers that
/// cannot work. Backends are left out, because they affect neither. Returns `None` if the gateway is off.
pub fn routing_table(state: &ClusterState, previous: Option<&Table>) -> Option<Table> {
    let assignments = routes(state);
    let gateway = assignments.gateways.into_values().next()?;
    let services = assignments.exposed.into_values().map(|service| ExposedService {
        error: service.error(),
        id: service.service_id.into(),
        name: service.name,
        stack: service.stack,
        labels: service.labels,
        hosts: hosts(service.hosts),
        bound_middlewares: service.bound_middlewares,
        bound_load_balancers: service.bound_load_balancers,
        ..ExposedService::default()
    });
    let feed = Feed {
        settings: gateway.labels,
        hosts: hosts(gateway.hosts),
        services: services.collect(),
        ..Feed::default()
    };
    Some(Table::new(&feed, previous))
}

fn hosts(resolutions: BTreeMap<String, HostResolution>) -> Hosts {
    let host = |resolution: HostResolution| Host {
        display_names: resolution.display_names,
        error: resolution.error,
        addresses: Vec::new(),
    };
    resolutions
        .into_iter()
        .map(|(name, resolution)| (name, host(resolution)))
        .collect()
}

/// The certificates that the routers and the gateway's settings need. No name is in two of them.
pub fn desired_certificates(table: &Table, dns: &DnsChallenges) -> Vec<DesiredCertificate> {
    let wildcards = &table.settings().wildcards;
    let mut orderable = wildcards.clone();
    orderable.retain(|wildcard| dns.find(wildcard).is_some());
    let mut stacks: BTreeMap<String, StackNames> = BTreeMap::new();
    for mut tls_hosts in table.hosts_with_tls() {
        tls_hosts.names.retain(|name| !covers(&orderable, name));
        let owner = if tls_hosts.stack.is_empty() {
            tls_hosts.service
        } else {
            tls_hosts.stack
        };
        let requested = stacks.entry(owner).or_default();
        requested.routed.extend(tls_hosts.routed);
        if tls_hosts.shares_certificate {
            requested.sets.push(tls_hosts.names.into_iter().collect());
        } else {
            requested
                .sets
                .extend(tls_hosts.names.into_iter().map(|name| Names::from([name])));
        }
    }
    let mut certificates = group_by_owner(&stacks);
    certificates.extend(wildcards.iter().map(|wildcard| DesiredCertificate {
        names: Names::from([wildcard.clone()]),
        // Use the empty string as the owner. No stack has that name, so the wildcards get their own share of
        // the rate limit.
        owners: BTreeSet::from([String::new()]),
    }));
    certificates
}

/// Groups the names into certificates by owner. A name that belongs to several stacks gets a separate
/// certificate.
fn group_by_owner(stacks: &BTreeMap<String, StackNames>) -> Vec<DesiredCertificate> {
    let owners = owners(stacks);
    let mut certificates = Vec::new();
    for (stack, requested) in stacks {
        let is_own = |name: &&String| {
            let owners = owners.get(name.as_str());
            owners.is_some_and(|owners| owners.len() == 1 && owners.contains(stack))
        };
        let own = requested
            .sets
            .iter()
            .map(|set| set.iter().filter(is_own).cloned().collect());
        for names in disjoint_sets(own.collect()) {
            let owners = BTreeSet::from([stack.clone()]);
            certificates.push(DesiredCertificate { names, owners });
        }
    }
    let shared = owners.into_iter().filter(|(_, owners)| owners.len() > 1);
    certificates.extend(shared.map(|(name, owners)| DesiredCertificate {
        names: Names::from([name.to_string()]),
        owners,
    }));
    certificates
}

/// The owners of each name: the stacks that request it and have a route for it. If no stack has a route, all
/// requesting stacks own it.
fn owners(stacks: &BTreeMap<String, StackNames>) -> BTreeMap<&str, BTreeSet<String>> {
    let routed: BTreeSet<&String> = stacks.values().flat_map(|requested| &requested.routed).collect();
    let mut owners: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for (stack, requested) in stacks {
        let names = requested.sets.iter().flatten();
        for name in names.filter(|name| requested.routed.contains(*name) || !routed.contains(name)) {
            owners.entry(name).or_default().insert(stack.clone());
        }
    }
    owners
}

/// Removes overlaps between the sets, because two routers may want the same name. The largest set keeps the
/// name. Also splits sets of more than [`MAX_NAMES`].
fn disjoint_sets(mut requested: Vec<Names>) -> Vec<Names> {
    requested.sort_by(|one, other| (other.len(), one).cmp(&(one.len(), other)));
    let mut taken = Names::new();
    let mut sets = Vec::new();
    for names in requested {
        let left: Vec<String> = names
            .into_iter()
            .filter(|name| taken.insert(name.clone()))
            .collect();
        sets.extend(
            left.chunks(MAX_NAMES)
                .map(|names| names.iter().cloned().collect::<Names>()),
        );
    }
    sets
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;
    use skep_model::gateway::IMAGE;
    use skep_model::{Labels, Service};

    use super::*;
    use crate::core::names::title;

    fn service(state: &mut ClusterState, name: &str, image: &str, labels: &[(&str, &str)]) {
        let mut service = Service {
            id: name.into(),
            ..Service::default()
        };
        service.spec.name = name.to_string();
        service.spec.task.container.image = image.to_string();
        service.spec.labels = Labels::from_iter(
            labels
                .iter()
                .map(|(key, value)| (key.to_string(), value.to_string())),
        );
        state.services.insert(service.id.clone(), Arc::new(service));
    }

    fn titles(state: &ClusterState) -> Vec<String> {
        let desired = desired_certificates(&routing_table(state, None).unwrap(), &DnsChallenges::default());
        desired
            .iter()
            .map(|certificate| title(&certificate.names))
            .collect()
    }

    #[test]
    fn a_name_belongs_to_the_service_that_has_a_route_for_it() {
        let with = |router: &str, rule: &str| {
            let mut state = ClusterState::default();
            service(&mut state, "gate", IMAGE, &[]);
            let shop = [
                ("skep.http.routers.shop.rule", "Host(`shop.x`) || Host(`www.x`)"),
                ("skep.http.routers.shop.tls.domains[0].sans", "shop.x,www.x"),
            ];
            service(&mut state, "shop", "shop", &shop);
            let label = |field: &str| format!("skep.http.routers.{router}.{field}");
            let key = label("rule");
            let sans = label("tls.domains[0].sans");
            service(
                &mut state,
                "other",
                "other",
                &[(&key, rule), (&sans, "shop.x,bad.x,worse.x")],
            );
            titles(&state)
        };
        assert_eq!(with("other", "Host(`bad.x`)"), ["bad.x,worse.x", "shop.x,www.x"]);
        assert_eq!(with("shop", "Host(`bad.x`)"), ["bad.x,worse.x", "shop.x,www.x"]);
        assert_eq!(
            with("other", "Host(`shop.x`)"),
            ["bad.x,worse.x", "www.x", "shop.x"]
        );
    }

    #[test]
    fn https_routers_need_certificates() {
        let mut state = ClusterState::default();
        let shop = [
            ("traefik.enable", "true"),
            (
                "traefik.http.routers.shop.rule",
                "Host(`shop.example.com`) || Host(`www.example.com`)",
            ),
            ("traefik.http.routers.shop.tls", "true"),
        ];
        service(&mut state, "shop", "shop", &shop);
        assert!(routing_table(&state, None).is_none(), "the gateway is off");
        service(&mut state, "gate", IMAGE, &[]);
        let blog = [
            ("traefik.enable", "true"),
            ("traefik.http.routers.blog.rule", "HostRegexp(`.+`)"),
            ("traefik.http.routers.blog.tls.certresolver", "le"),
            ("traefik.http.routers.blog.tls.domains[0].main", "example.org"),
            (
                "traefik.http.routers.blog.tls.domains[0].sans",
                "blog.example.org,*.example.org",
            ),
        ];
        service(&mut state, "blog", "blog", &blog);
        let plain = [
            ("traefik.enable", "true"),
            ("traefik.http.routers.plain.rule", "Host(`plain.example.com`)"),
        ];
        service(&mut state, "plain", "plain", &plain);
        let hidden = [
            ("traefik.http.routers.hidden.rule", "Host(`hidden.example.com`)"),
            ("traefik.http.routers.hidden.tls", "true"),
        ];
        service(&mut state, "hidden", "hidden", &hidden);
        let desired = titles(&state);
        // A label cannot order a wildcard.
        assert_eq!(
            desired,
            [
                "blog.example.org,example.org",
                "shop.example.com",
                "www.example.com"
            ]
        );
    }

    #[test]
    fn a_wildcard_with_a_provider_replaces_the_names_that_it_covers() {
        let mut state = ClusterState::default();
        service(
            &mut state,
            "gate",
            IMAGE,
            &[("skep.gateway.wildcards", "*.a.x, *.b.x")],
        );
        let rule = "Host(`a.x`) || Host(`www.a.x`) || Host(`deep.www.a.x`) || Host(`www.b.x`)";
        let labels = [
            ("skep.http.routers.r.rule", rule),
            ("skep.http.routers.r.tls", "true"),
        ];
        service(&mut state, "shop", "shop", &labels);
        let dns = DnsChallenges::for_tests(&[("a.x", 1)]);
        let desired = desired_certificates(&routing_table(&state, None).unwrap(), &dns);
        let orderable = |port_error| -> Vec<String> {
            let found = desired
                .iter()
                .filter(|one| one.blocker(&dns, port_error).is_none());
            found.map(|one| title(&one.names)).collect()
        };
        assert_eq!(orderable(None), ["a.x", "deep.www.a.x", "www.b.x", "*.a.x"]);
        assert_eq!(orderable(Some("port 80")), ["a.x", "deep.www.a.x", "*.a.x"]);
        let blocker = desired.last().unwrap().blocker(&dns, None).unwrap();
        assert!(blocker.ends_with("dns-challenge set b.x'"), "{blocker}");
    }

    proptest! {
        #[test]
        fn each_name_is_in_one_set(
            routers in prop::collection::vec(("[x-z]", any::<bool>(), prop::collection::btree_set("[a-f]", 0..5)), 0..8),
        ) {
            let all: Names = routers.iter().flat_map(|(_, _, names)| names).cloned().collect();
            let mut stacks: BTreeMap<String, StackNames> = BTreeMap::new();
            for (stack, is_routed, names) in routers {
                let stack_names = stacks.entry(stack).or_default();
                stack_names.routed.extend(names.iter().filter(|_| is_routed).cloned());
                stack_names.sets.push(names);
            }
            let sets: Vec<Names> = group_by_owner(&stacks).into_iter().map(|certificate| certificate.names).collect();
            prop_assert!(sets.iter().all(|set| !set.is_empty()));
            prop_assert_eq!(sets.iter().map(Names::len).sum::<usize>(), all.len());
            prop_assert_eq!(sets.into_iter().flatten().collect::<Names>(), all);
        }
    }
}
