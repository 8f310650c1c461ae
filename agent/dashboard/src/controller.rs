//! Serves the dashboard (the web UI) while this node is a manager and the dashboard is on. Also creates the
//! links that `skep ui link` prints, and limits their lifetime.
//! `control/orchestrator/src/dashboard_settings.rs` defines the settings.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use skep_api::ApiError;
use skep_host::error_format::chain;
use skep_manager::{Clock, Manager};
use skep_model::api::advice::Advice;
use skep_model::api::finding::{Finding, FindingId};
use skep_model::api::ui::{UiLink, UiStatus};
use skep_model::{InvalidValue, duration};
use skep_orchestrator::dashboard_settings::{Settings, settings};
use skep_orchestrator::state::ClusterState;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::core::token::{Grant, Key};
use crate::io::tls::{CertificateLookup, fingerprint};
use crate::serve;

mod certificates;

/// The delay before retrying a port that was in use.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// The maximum lifetime of a link, in seconds.
const MAX_LINK_LIFETIME_SECS: i64 = 30 * 24 * 3600;

/// Whether this node serves the dashboard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum DashboardStatus {
    #[default]
    Off,
    On(SocketAddr),
    /// The dashboard cannot be served, for this reason.
    Failed(String),
}

/// Serves the dashboard whenever this node is a manager and the dashboard is on. Never returns.
pub async fn run(
    mut manager: watch::Receiver<Option<Arc<Manager>>>,
    api: PathBuf,
    status: watch::Sender<DashboardStatus>,
    clock: Clock,
) {
    loop {
        let current = manager.borrow_and_update().clone();
        let work = async {
            match current {
                Some(current) => watch_settings(current.state(), &api, &status, &clock).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = work => {}
            changed = manager.changed() => if changed.is_err() { return },
        }
        status.send_replace(DashboardStatus::Off);
    }
}

async fn watch_settings(
    mut states: watch::Receiver<Arc<ClusterState>>,
    api: &Path,
    status: &watch::Sender<DashboardStatus>,
    clock: &Clock,
) {
    let certificates = certificates::resolver(states.clone(), clock.clone());
    loop {
        let current = settings(&states.borrow_and_update());
        let is_new = |state: &Arc<ClusterState>| settings(state) != current;
        let mut later = states.clone();
        let ended = async { later.wait_for(is_new).await.is_err() };
        tokio::select! {
            () = serve_dashboard(current.clone(), &certificates, api, status) => {}
            ended = ended => if ended {
                // The manager has stopped. The caller cancels this future when it notices the stop.
                return std::future::pending().await;
            },
        }
    }
}

/// Serves the dashboard until this future is dropped. After a failure, returns once the retry delay is over.
async fn serve_dashboard(
    settings: Result<Option<Settings>, InvalidValue>,
    certificates: &CertificateLookup,
    api: &Path,
    status: &watch::Sender<DashboardStatus>,
) {
    let settings = match settings {
        Ok(Some(settings)) => settings,
        Ok(None) => {
            status.send_replace(DashboardStatus::Off);
            return std::future::pending().await;
        }
        Err(error) => {
            status.send_replace(DashboardStatus::Failed(error.to_string()));
            return std::future::pending().await;
        }
    };
    let address = settings.listen;
    let reason = match serve::listen(address) {
        Ok(listener) => {
            status.send_replace(DashboardStatus::On(address));
            let settings = serve::Settings {
                pem: settings.pem,
                lookup_certificate: Arc::clone(certificates),
                allows_changes: settings.allows_changes,
                api: api.to_path_buf(),
            };
            match serve::serve(listener, settings).await {
                Ok(never) => never,
                Err(error) => chain(&error),
            }
        }
        Err(error) => format!("listen on {address}: {error}"),
    };
    status.send_replace(DashboardStatus::Failed(reason));
    sleep(RETRY_DELAY).await;
}

/// The status that `skep ui on` polls.
pub fn ui_status(state: &ClusterState, status: &DashboardStatus) -> UiStatus {
    let desired = settings(state).ok().flatten().map(|settings| settings.listen);
    UiStatus {
        is_served: Some(matches!(status, DashboardStatus::On(address) if Some(*address) == desired)),
        problem: finding(status).map(|finding| finding.to_line()),
    }
}

/// The warning for `skep status` and `skep doctor` if the dashboard cannot be served.
pub fn finding(status: &DashboardStatus) -> Option<Finding> {
    let DashboardStatus::Failed(reason) = status else {
        return None;
    };
    let text = format!("this node does not serve the dashboard: {reason}");
    let remedy = Advice::new(
        "choose another port with the option --listen of skep ui on, or stop the program that has it",
        "ss -ltnp",
    );
    Some(Finding::warning(FindingId::Dashboard, text, remedy))
}

/// Returns a host name that resolves to the dashboard, and for which the gateway has a certificate. `now` is
/// in Unix seconds.
pub async fn host_name(state: &ClusterState, now: i64) -> Option<String> {
    let listen = settings(state).ok().flatten()?.listen;
    match listen.ip().is_loopback() {
        true => None,
        false => certificates::host_name(state, listen, now).await,
    }
}

/// Creates a link to this node's dashboard. `name` is the host name from [`host_name`]. `time` is the link's
/// lifetime, such as `8h`. `now` is in Unix seconds.
///
/// # Errors
/// Fails if the dashboard is off, or if the requested link is not allowed.
pub fn create_link(
    state: &ClusterState,
    dashboard: &DashboardStatus,
    (node_address, name): (&str, Option<&str>),
    (time, can_change): (&str, bool),
    now: i64,
) -> Result<UiLink, ApiError> {
    let refused = |status, message: String| ApiError { status, message };
    let settings = settings(state).map_err(|error| refused(503, error.to_string()))?;
    let settings = settings.ok_or_else(|| {
        refused(
            409,
            "the dashboard is off: 'skep ui on' switches it on".to_string(),
        )
    })?;
    if let Some(finding) = finding(dashboard) {
        return Err(refused(503, finding.to_line()));
    }
    if can_change && !settings.allows_changes {
        let text = "the dashboard is for reading only: 'skep ui on --allow-changes' changes that";
        return Err(refused(409, text.to_string()));
    }
    let seconds = duration::parse(time).map(|nanos| nanos / 1_000_000_000);
    let seconds = seconds.filter(|seconds| (1..=MAX_LINK_LIFETIME_SECS).contains(seconds));
    let seconds = seconds.ok_or_else(|| {
        let text = format!("a link cannot work for {time:?}: expected up to 30 days, such as 30m or 8h");
        refused(400, text)
    })?;
    let grant = Grant {
        expires_at: now + seconds,
        can_change,
    };
    let token = Key::new(&settings.pem).sign(grant);
    let fingerprint = fingerprint(&settings.pem).map_err(|error| refused(500, chain(&error)))?;
    let host = match name {
        Some(name) => format!("{name}:{}", settings.listen.port()),
        None => authority(settings.listen, node_address),
    };
    Ok(UiLink {
        link: format!("https://{host}/#{token}"),
        until: grant.expires_at,
        fingerprint: name.is_none().then_some(fingerprint),
        listen: settings.listen.to_string(),
        is_local: settings.listen.ip().is_loopback(),
        node: node_address.to_string(),
    })
}

/// Returns the `host:port` at which browsers reach the dashboard on this node.
fn authority(listen: SocketAddr, node_address: &str) -> String {
    let port = listen.port();
    match listen.ip() {
        IpAddr::V4(Ipv4Addr::LOCALHOST) => format!("localhost:{port}"),
        ip if ip.is_unspecified() => match node_address.parse() {
            Ok(node_address) => SocketAddr::new(node_address, port).to_string(),
            Err(_) => format!("{node_address}:{port}"),
        },
        _ => listen.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_use_reachable_address() {
        let host = |listen: &str, own: &str| authority(listen.parse().unwrap(), own);
        assert_eq!(host("127.0.0.1:2378", "192.0.2.1"), "localhost:2378");
        assert_eq!(host("0.0.0.0:2378", "192.0.2.1"), "192.0.2.1:2378");
        assert_eq!(host("[::]:2378", "2001:db8::1"), "[2001:db8::1]:2378");
        assert_eq!(host("192.0.2.9:443", "192.0.2.1"), "192.0.2.9:443");
    }
}
