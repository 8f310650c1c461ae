//! Builds the swarm's JSON for `GET /swarm` and `docker info`. It has the settings, default address pools,
//! subnet size, data path port and root certificate (`TLSInfo`). `control/model/src/cluster_spec.rs` defines
//! the settings and their defaults.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde_json::{Value, json};
use skep_model::{ClusterId, ClusterSpec, netip};
use skep_orchestrator::ipam::DEFAULT_POOL;
use skep_orchestrator::trusted_roots;

use super::MetaDto;

/// Mirrors `ClusterInfo` in moby api/types/swarm/swarm.go.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ClusterInfo {
    #[serde(rename = "ID")]
    pub id: ClusterId,
    #[serde(flatten)]
    pub meta: MetaDto,
    pub spec: ClusterSpec,
    #[serde(rename = "TLSInfo")]
    pub tls_info: Value,
    pub root_rotation_in_progress: bool,
    pub default_addr_pool: Option<Vec<String>>,
    pub subnet_size: u32,
    pub data_path_port: u32,
}

impl From<&skep_model::Cluster> for ClusterInfo {
    fn from(cluster: &skep_model::Cluster) -> ClusterInfo {
        ClusterInfo {
            id: cluster.id.clone(),
            meta: MetaDto::from(&cluster.meta),
            spec: cluster.spec.with_defaults(),
            // While the root certificate is being rotated, nodes still trust the old root, but the new root
            // signs their certificates (moby daemon/cluster/convert/swarm.go).
            tls_info: tls_info(&cluster.root_ca_cert, trusted_roots::signing(cluster)),
            root_rotation_in_progress: cluster.root_rotation.is_some(),
            default_addr_pool: cluster.default_address_pools_set.then(|| {
                match cluster.default_address_pools.as_slice() {
                    [] => vec![DEFAULT_POOL.to_string()],
                    pools => Vec::from_iter(pools.iter().filter(|pool| netip::is_prefix(pool)).cloned()),
                }
            }),
            subnet_size: cluster.subnet_size,
            data_path_port: cluster.data_path_port,
        }
    }
}

/// Builds `TLSInfo`: the trusted root, and the issuer's subject and public key as base64-encoded DER.
pub fn tls_info(root: &str, issuer: &str) -> Value {
    let mut info = json!({"TrustRoot": root});
    if let Ok((_, pem)) = x509_parser::pem::parse_x509_pem(issuer.as_bytes())
        && let Ok(certificate) = pem.parse_x509()
    {
        info["CertIssuerSubject"] = Value::String(STANDARD.encode(certificate.subject().as_raw()));
        info["CertIssuerPublicKey"] = Value::String(STANDARD.encode(certificate.public_key().raw));
    }
    info
}
