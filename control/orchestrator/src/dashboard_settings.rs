//! The settings of the dashboard, Skep's web interface (`skep ui on`). Swarm labels store the settings, and a
//! secret stores the dashboard's certificate and key. The default listen address is also here.
//!
//! All managers share the dashboard's key. This key also signs the links that `skep ui link` prints, so
//! removing the key invalidates all links.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use skep_model::{InvalidValue, SecretOrConfig, invalid};

use crate::state::ClusterState;

/// This swarm label has the address and port on which each manager serves the dashboard. Without the label,
/// the dashboard is off.
pub const LISTEN_LABEL: &str = "skep.ui.listen";
/// If this swarm label is present, `skep ui link` may create links that allow changes.
pub const CHANGES_LABEL: &str = "skep.ui.allow-changes";
/// This label marks the secret that holds the dashboard's certificate and key.
pub const CERTIFICATE_LABEL: &str = "skep.ui.certificate";
/// The name of the secret with the dashboard's certificate and key.
pub const SECRET_NAME: &str = "skep-ui";
const DEFAULT_PORT: u16 = 2378;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    pub listen: SocketAddr,
    pub allows_changes: bool,
    /// The dashboard's certificate and key, as PEM.
    pub pem: String,
}

/// Reads the dashboard's settings. Returns `None` if the dashboard is off.
///
/// # Errors
/// The dashboard is on but cannot work. The error says why.
pub fn settings(state: &ClusterState) -> Result<Option<Settings>, InvalidValue> {
    let Some(cluster) = &state.cluster else {
        return Ok(None);
    };
    let Some(text) = cluster.spec.labels.get(LISTEN_LABEL) else {
        return Ok(None);
    };
    let listen = parse_listen_address(text).map_err(|error| invalid!("label {LISTEN_LABEL}: {error}"))?;
    let secret = certificate(state)
        .ok_or_else(|| invalid!("the dashboard's certificate was removed: 'skep ui on' creates a new one"))?;
    let pem = String::from_utf8(secret.spec.data.to_vec());
    Ok(Some(Settings {
        listen,
        allows_changes: cluster.spec.labels.contains_key(CHANGES_LABEL),
        pem: pem.map_err(|_| invalid!("the secret {} is not text", secret.spec.name))?,
    }))
}

pub fn certificate(state: &ClusterState) -> Option<&SecretOrConfig> {
    let mut secrets = state.secrets.values();
    let found = secrets.find(|secret| secret.spec.labels.contains_key(CERTIFICATE_LABEL));
    found.map(|secret| &**secret)
}

/// Parses `ADDRESS` or `ADDRESS:PORT`. An empty text means the loopback address.
///
/// # Errors
/// The text has neither form, or its port is 0.
pub fn parse_listen_address(text: &str) -> Result<SocketAddr, InvalidValue> {
    if text.is_empty() {
        return Ok((Ipv4Addr::LOCALHOST, DEFAULT_PORT).into());
    }
    let bare = text.trim_start_matches('[').trim_end_matches(']');
    let address = text.parse::<SocketAddr>().or_else(|_| {
        bare.parse::<IpAddr>()
            .map(|address| (address, DEFAULT_PORT).into())
    });
    match address {
        Ok(address) if address.port() != 0 => Ok(address),
        _ => Err(invalid!(
            "{text:?} is not an address and port: expected e.g. 192.0.2.1:{DEFAULT_PORT}, or 0.0.0.0 for all addresses of each manager"
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_model::Cluster;

    use super::*;

    #[test]
    fn parses_listen_address() {
        let read = |text| parse_listen_address(text).map(|address| address.to_string());
        assert_eq!(read("").unwrap(), "127.0.0.1:2378");
        assert_eq!(read("0.0.0.0").unwrap(), "0.0.0.0:2378");
        assert_eq!(read("192.0.2.1:8443").unwrap(), "192.0.2.1:8443");
        assert_eq!(read("[2001:db8::1]").unwrap(), "[2001:db8::1]:2378");
        assert_eq!(read("[2001:db8::1]:8443").unwrap(), "[2001:db8::1]:8443");
        for wrong in ["8443", "localhost:8443", "192.0.2.1:0", "192.0.2.1:x"] {
            assert!(read(wrong).unwrap_err().0.contains(wrong), "{wrong}");
        }
    }

    #[test]
    fn missing_certificate_is_an_error() {
        let mut cluster = Cluster::default();
        cluster
            .spec
            .labels
            .insert(LISTEN_LABEL.to_string(), "127.0.0.1:1".to_string());
        let mut state = ClusterState::default();
        assert_eq!(settings(&state), Ok(None));
        state.cluster = Some(Arc::new(cluster));
        assert!(settings(&state).unwrap_err().0.contains("skep ui on"));
        let mut secret = SecretOrConfig::default();
        secret
            .spec
            .labels
            .insert(CERTIFICATE_LABEL.to_string(), String::new());
        secret.spec.data = "pem".into();
        state.secrets.insert("s".into(), Arc::new(secret));
        let settings = settings(&state).unwrap().unwrap();
        assert_eq!((settings.listen.port(), settings.pem.as_str()), (1, "pem"));
        assert!(!settings.allows_changes);
    }
}
