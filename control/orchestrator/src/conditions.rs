//! Computes the condition of every object that a user has declared. `skep status`, `skep doctor`,
//! `skep explain`, alerts, metrics and the dashboard all derive from these conditions, so they agree.
//!
//! To add a kind of object, list it in `KINDS`, and add its row to `tests/conditions.rs`. Add the ids of its
//! findings to `control/model/src/api/finding/id.rs`.

mod backends;
mod backups;
pub mod claims;
mod cron;
mod evidence;
mod gateway;
mod issues;
mod network;
mod node_findings;
mod nodes;
mod replication;
mod services;
mod settings;
pub mod silences;
mod slots;
mod volumes;

use skep_model::Timestamp;
use skep_model::api::condition::Condition;

use crate::state::ClusterState;
use crate::swarm_summary::ServiceTasks;

pub use evidence::{AlertChannel, Certificate, Evidence, Holder};
pub use gateway::{CERT_LIFETIME_DIVISOR, CERT_WARN_SECS};
pub use issues::{Assessment, HealthIssue, issues};
pub use node_findings::is_reported_by;
pub use nodes::{DISK_FREE_DIVISOR, DISK_MIN_FREE_BYTES, disk_finding, fullest_disk};
pub(crate) use slots::health_check_advice;

/// Returns the conditions of all objects of one kind.
type Evaluate = fn(&ClusterState, &Evidence) -> Vec<Condition>;

pub(crate) const KINDS: [(&str, Evaluate); 16] = [
    ("service", services::conditions),
    ("cron-job", cron::conditions),
    ("published-port", network::published_ports),
    (FLOATING_IP, network::floating_ips),
    ("encryption", network::encryption),
    ("policy", network::policies),
    ("route", gateway::routes),
    ("certificate", gateway::certificates),
    ("node", nodes::nodes),
    ("disks", nodes::disks),
    ("volume", volumes::conditions),
    ("backup", backups::conditions),
    ("standby", replication::conditions),
    (MANAGERS, nodes::managers),
    ("settings", settings::conditions),
    ("alert-channel", settings::alert_channel),
];

// The evidence for these kinds does not come from the swarm's state, so it is current without a leader.
const MANAGERS: &str = "managers";
const FLOATING_IP: &str = "floating-ip";

/// Computes the conditions and their issues, and applies the silences.
pub fn assess(state: &ClusterState, evidence: &Evidence) -> Assessment {
    Assessment::new(state, evaluate(state, evidence), evidence.time())
}

/// Returns the conditions of all declared objects.
pub fn evaluate(state: &ClusterState, evidence: &Evidence) -> Vec<Condition> {
    // This pattern names every field, so a new kind of object does not compile until it is listed here.
    let ClusterState {
        cluster: _,              // settings, managers
        nodes: _,                // node, disks
        services: _,             // service, cron-job, published-port, policy, route
        tasks: _,                // service, cron-job
        networks: _,             // encryption, policy
        floating_ips: _,         // floating-ip
        deny_list: _,            // published-port
        secrets: _,              // certificate, alert-channel
        volumes: _,              // volume
        backup_repository: _,    // backup
        replication_interval: _, // standby
        volume_replications: _,  // standby
        volume_leases: _,        // standby
        attachments: _,          // settings
        // Plain data and single operations have no condition. Their failures show in the objects above.
        configs: _,
        volume_moves: _,
        volume_jobs: _,
        volume_scans: _,
        volume_names: _,
        directory_pins: _,
        // Bookkeeping.
        index: _,
        removed_nodes: _,
        last_node_index: _,
        last_raft_id: _,
        last_vni: _,
        last_floating_ip_index: _,
        quarantined: _,
        subnet_cache: _,
        responses: _,
    } = state;
    let mut all = Vec::new();
    for (kind, evaluate) in KINDS {
        for mut condition in evaluate(state, evidence) {
            if evidence.is_stale && kind != MANAGERS && kind != FLOATING_IP {
                condition = Condition::unknown_because(&condition.object, "this manager has no leader");
            }
            condition.kind = kind.to_string();
            all.push(condition);
        }
    }
    all
}

/// Returns the condition of one service, whatever its mode.
pub fn of_service(state: &ClusterState, service_tasks: &ServiceTasks, now: Timestamp) -> Condition {
    match &service_tasks.service.cron {
        Some(status) => cron::condition(state, service_tasks, status, now),
        None => services::condition(state, service_tasks, now),
    }
}

#[cfg(test)]
mod tests;
