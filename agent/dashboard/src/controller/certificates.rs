//! Lets the web UI use the gateway's certificates, because browsers accept most of them without a warning.
//! Also chooses a host name for links to the UI. That name must resolve to a manager.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use skep_acme::core::inventory::{ParseCache, StoredCertificate, read_inventory};
use skep_acme::core::settings::is_staging;
use skep_manager::Clock;
use skep_model::{FloatingIp, Node};
use skep_orchestrator::floating_ip::format_ip;
use skep_orchestrator::state::{ClusterState, node_name};
use skep_routing::certificate::{Names, covers};
use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::io::tls::CertificateLookup;

/// The timeout for resolving all names, which are looked up concurrently.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of names that are looked up.
const MAX_LOOKUPS: usize = 50;

/// Returns a resolver that looks up the certificate at each handshake. Renewed certificates are therefore
/// used immediately, and no background task is needed.
pub fn resolver(states: watch::Receiver<Arc<ClusterState>>, clock: Clock) -> CertificateLookup {
    let cache = Mutex::new(ParseCache::new());
    Arc::new(move |name| {
        let state = states.borrow().clone();
        let mut cache = cache.lock();
        find_certificate(&state, &mut cache, name, clock.now_s())
    })
}

/// Returns the certificate for a name and its key, in PEM. `now` is in Unix seconds.
fn find_certificate(state: &ClusterState, cache: &mut ParseCache, name: &str, now: i64) -> Option<String> {
    let mut all = valid_certificates(state, cache, now);
    all.retain(|(_, names, _)| covers(names, name));
    let (stored, ..) = all.into_iter().max_by_key(|(_, _, not_after)| *not_after)?;
    let secret = state.secrets.get(&stored.id)?;
    String::from_utf8(secret.spec.data.to_vec()).ok()
}

/// Returns the valid certificates, each with its names and its expiry time.
fn valid_certificates(
    state: &ClusterState,
    cache: &mut ParseCache,
    now: i64,
) -> Vec<(StoredCertificate, Names, i64)> {
    let stored = read_inventory(state, cache).certificates.into_iter();
    let usable = stored.filter(|stored| !stored.acme.as_deref().is_some_and(is_staging));
    usable
        .filter_map(|stored| {
            let parsed = stored.parsed.clone().ok()?;
            let is_valid = parsed.not_before <= now && now < parsed.not_after;
            is_valid.then(|| (stored, parsed.names.clone(), parsed.not_after))
        })
        .collect()
}

/// Returns the first name in a valid certificate that resolves to the dashboard. `listen` is the address on
/// which managers serve the dashboard.
pub async fn host_name(state: &ClusterState, listen: SocketAddr, now: i64) -> Option<String> {
    let names = candidates(state, now);
    let addresses = manager_addresses(state, listen.ip());
    let looked_up = names.iter().take(MAX_LOOKUPS).map(|name| async {
        let found = timeout(LOOKUP_TIMEOUT, lookup_host((name.as_str(), listen.port()))).await;
        let found: BTreeSet<IpAddr> = found.ok()?.ok()?.map(|address| address.ip()).collect();
        (!found.is_disjoint(&addresses)).then(|| name.clone())
    });
    join_all(looked_up).await.into_iter().flatten().next()
}

/// The names in all valid certificates. A wildcard is expanded with the host names of the managers.
fn candidates(state: &ClusterState, now: i64) -> BTreeSet<String> {
    let managers = state.nodes.values().filter(|node| is_manager(node));
    let managers: Vec<&str> = managers.map(|node| node_name(node)).collect();
    let certificates = valid_certificates(state, &mut ParseCache::new(), now);
    let names = certificates.into_iter().flat_map(|(_, names, _)| names);
    names
        .flat_map(|name| match name.strip_prefix("*.") {
            Some(parent) => {
                let host =
                    |manager: &&str| manager.split('.').next().unwrap_or_default().to_ascii_lowercase();
                managers
                    .iter()
                    .map(|manager| format!("{}.{parent}", host(manager)))
                    .collect()
            }
            None => vec![name],
        })
        .collect()
}

/// The addresses at which a manager serves the dashboard.
fn manager_addresses(state: &ClusterState, listen: IpAddr) -> BTreeSet<IpAddr> {
    if !listen.is_unspecified() {
        return BTreeSet::from([listen]);
    }
    let managers = state.nodes.values().filter(|node| is_manager(node));
    let node_ips = managers.clone().map(|node| node.address.clone());
    let indexes: BTreeSet<u32> = managers.map(|node| node.index).collect();
    let is_on_managers =
        |address: &&Arc<FloatingIp>| address.owners.iter().all(|owner| indexes.contains(owner));
    let floating = state.floating_ips.values().filter(is_on_managers);
    let all = node_ips.chain(floating.map(|address| format_ip(address)));
    let all = all.filter_map(|address| address.parse::<IpAddr>().ok());
    all.filter(|address| listen.is_ipv6() || address.is_ipv4())
        .collect()
}

fn is_manager(node: &Node) -> bool {
    node.raft_id != 0
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};
    use skep_model::SecretOrConfig;
    use skep_orchestrator::gateway::CERTIFICATE_LABEL;

    use super::*;

    const YEAR: i64 = 365 * 24 * 3600;

    /// A swarm with one manager and these certificates, each given as a name and its year of expiry.
    fn state(certificates: &[(&str, i32)]) -> ClusterState {
        let mut state = ClusterState::default();
        let node = Node {
            id: "n1".into(),
            address: "192.0.2.1".to_string(),
            raft_id: 1,
            ..Node::default()
        };
        state.nodes.insert("n1".into(), Arc::new(node));
        for (name, year) in certificates {
            let key = KeyPair::generate().unwrap();
            let mut params = CertificateParams::new(vec![(*name).to_string()]).unwrap();
            params.not_before = date_time_ymd(1975, 1, 1);
            params.not_after = date_time_ymd(*year, 1, 1);
            let pem = params.self_signed(&key).unwrap().pem() + &key.serialize_pem();
            let mut secret = SecretOrConfig {
                id: format!("{name}{year}").into(),
                ..SecretOrConfig::default()
            };
            secret
                .spec
                .labels
                .insert(CERTIFICATE_LABEL.to_string(), (*name).to_string());
            secret.spec.data = pem.into();
            state.secrets.insert(secret.id.clone(), Arc::new(secret));
        }
        state
    }

    #[test]
    fn prefers_certificate_with_latest_expiry() {
        let state = state(&[
            ("*.example.com", 2001),
            ("*.example.com", 2002),
            ("other.example.com", 2003),
        ]);
        let text = |id: &str| String::from_utf8(state.secrets[id].spec.data.to_vec()).ok();
        let find = |name: &str, year: i64| {
            find_certificate(&state, &mut ParseCache::new(), name, (year - 1970) * YEAR)
        };
        assert_eq!(find("swarm.example.com", 2000), text("*.example.com2002"));
        for (name, year) in [
            ("swarm.example.org", 2000),
            ("swarm.example.com", 2004),
            ("swarm.example.com", 1973),
        ] {
            assert_eq!(find(name, year), None, "{name} in {year}");
        }
    }

    #[tokio::test]
    async fn links_use_only_names_resolving_to_managers() {
        let state = state(&[("localhost", 2001)]);
        let now = 30 * YEAR;
        let loopback = "127.0.0.1:2378".parse().unwrap();
        assert_eq!(
            host_name(&state, loopback, now).await.as_deref(),
            Some("localhost")
        );
        let all = "0.0.0.0:2378".parse().unwrap();
        assert_eq!(host_name(&state, all, now).await, None);
        assert_eq!(host_name(&state, loopback, now * 2).await, None);
    }
}
