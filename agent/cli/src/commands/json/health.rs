//! The JSON of the commands that report problems: `status`, `doctor`, `explain`, `alert` and `silence`.

use skep_model::StringEnum;
use skep_model::api::status::SwarmStatus;
use skep_model::api::{advice, alerts, condition, finding, silences, status};
use skep_orchestrator::explain;

use super::define::{Time, documents, enums, list, non_empty, views};

enums! {
    enum Health(finding::Health) { Healthy, Degraded, Failing, Unknown }
    enum Severity(finding::Severity) { Warning, Error }
}

views! {
    struct Status(status: status::Status) {
        /// The version of the agent.
        version: String,
        /// On a manager, the health of the swarm. On any other node, the health of that node alone.
        health: Health = status.health.into(),
        /// The most severe finding is first.
        findings: Vec<Finding> = list(&status.findings),
        /// The silenced findings, which do not count for `health`.
        silenced: Vec<Finding> = list(&status.silenced),
        /// Empty unless this node is a manager.
        conditions: Vec<Condition> = list(&status.conditions),
        /// Whether the facts about other nodes may be out of date, because this node has no leader.
        is_stale: bool,
        /// Null unless this node is a manager.
        overview: Option<Overview> = status.overview.as_ref().map(Into::into),
        swarm: Membership = (&status.swarm).into(),
    }

    /// The node's place in its swarm. Most fields are null unless the state is `active`.
    struct Membership(swarm: SwarmStatus) {
        /// `starting`, `inactive`, `locked`, `pending`, `broken` or `active`.
        state: &'static str = match swarm {
            SwarmStatus::Starting => "starting",
            SwarmStatus::Inactive => "inactive",
            SwarmStatus::Locked { .. } => "locked",
            SwarmStatus::Pending { .. } => "pending",
            SwarmStatus::Broken { .. } => "broken",
            SwarmStatus::Active(_) => "active",
        },
        /// Why the state is `pending` or `broken`.
        error: Option<String> = match swarm {
            SwarmStatus::Pending { error } | SwarmStatus::Broken { error } => Some(error.clone()),
            _ => None,
        },
        node_id: Option<String> = swarm.node_id().map(ToString::to_string),
        /// `manager` or `worker`.
        role: Option<&'static str> = swarm.member().map(|member| member.role.as_str()),
        hostname: Option<String> = swarm.member().and_then(|member| member.hostname.clone()),
        cluster_id: Option<String> = swarm.member().map(|member| member.cluster_id.to_string()),
        /// The leader's host name. Null if this node does not know it.
        leader_name: Option<String> = swarm.member().and_then(|member| member.leader_name.clone()),
        /// The swarm's feature level.
        // `packaging/scripts/preinst` reads the first line with this key.
        level: Option<u32> = swarm.member().and_then(|member| member.level),
    }

    struct Overview(overview: status::Overview) {
        /// A node is healthy if it is ready.
        nodes: Count = (&overview.nodes).into(),
        /// A manager is healthy if it responds.
        managers: Count = (&overview.managers).into(),
        /// A service is healthy if all of its tasks run.
        services: Count = (&overview.services).into(),
        /// A task is healthy if it runs.
        tasks: Count = (&overview.tasks).into(),
    }

    struct Count(count: status::Count) {
        healthy: u64,
        total: u64,
    }

    struct Condition(condition: condition::Condition) {
        /// The kind of object, such as `service`.
        kind: String,
        /// The object's name. For a node and its disks, the node's id. Empty for the kind `managers`.
        object: String,
        /// `working`, `starting`, `failing` or `unknown`.
        state: &'static str = condition.state.as_str(),
    }

    struct Finding(finding: finding::Finding) {
        /// The name of the check, such as `node-down`.
        id: String = finding.id.to_string(),
        /// The object, as `skep silence add` takes it. Empty for the swarm or this node.
        object: String,
        severity: Severity = finding.severity.into(),
        text: String,
        advice: Advice = (&finding.advice).into(),
    }

    struct Advice(advice: advice::Advice) {
        /// May be empty.
        explanation: String,
        /// A harmless shell command that fixes the problem or shows its cause. May be empty.
        command: String,
        last_resort: Option<LastResort> = advice.last_resort.as_deref().map(Into::into),
    }

    /// A command that ends a problem by giving something up.
    struct LastResort(resort: advice::LastResort) {
        /// When the command applies.
        when: String,
        /// The data or the guarantee that the command gives up.
        gives_up: String,
        command: String,
    }

    struct Explanation(explanation: explain::Explanation) {
        text: String,
        advice: Advice = (&explanation.advice).into(),
        /// Empty unless the task waits for a node.
        nodes: Vec<NodeReasons> = Vec::from_iter(explanation.nodes.iter().map(|node| NodeReasons {
            node: node.node.clone(),
            reasons: Vec::from_iter(node.reasons.iter().map(|reason| Reason {
                text: reason.text.clone(),
                remedy: reason.remedy.clone(),
            })),
        })),
    }

    struct AlertStatus(status: alerts::AlertStatus) {
        on: bool = status.server.is_some(),
        /// The host name of the webhook.
        server: Option<String>,
        /// How many seconds a problem must last before its alert is sent.
        after_s: i64 = status.after,
        /// Why the last delivery failed.
        error: Option<String> = non_empty(&status.error),
        /// When the delivery is retried.
        next: Option<Time> = status.next.as_ref().map(Time::from_rfc3339),
        issues: Vec<Alert> = list(&status.issues),
    }

    struct Alert(alert: alerts::AlertRow) {
        /// The `id` of the finding.
        check: String,
        object: String,
        severity: Severity = alert.severity.into(),
        text: String,
        advice: Advice = (&alert.advice).into(),
        /// Null if the problem has only just begun.
        since: Option<Time> = alert.since.as_ref().map(Time::from_rfc3339),
        /// Null until the alert is sent.
        sent: Option<Time> = alert.sent.as_ref().map(Time::from_rfc3339),
    }

    struct Silence(silence: silences::SilenceInfo) {
        check: String,
        object: String,
        /// Null if the silence lasts until it is removed.
        expires_at: Option<Time> = silence.expires_at.as_ref().map(Time::from_rfc3339),
        /// The texts of the findings that are silenced now.
        findings: Vec<String>,
    }
}

documents! {
    struct NodeReasons {
        node: String,
        /// Why the node cannot take the task. Empty if it can.
        reasons: Vec<Reason>,
    }

    struct Reason {
        text: String,
        /// A command or an instruction. May be empty.
        remedy: String,
    }

    struct Doctor {
        /// Whether no finding is an error.
        success: bool,
        findings: Vec<Finding>,
        /// The silenced findings, which do not count for `success`.
        silenced: Vec<Finding>,
    }
}

impl Doctor {
    pub fn new(findings: &[finding::Finding], silenced: &[finding::Finding]) -> Doctor {
        Doctor {
            success: findings
                .iter()
                .all(|found| found.severity != finding::Severity::Error),
            findings: list(findings),
            silenced: list(silenced),
        }
    }
}
