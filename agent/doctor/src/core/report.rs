//! Formats the output of `skep doctor`. Each finding gets a paragraph, and the overall result comes last. The
//! worst findings come first, and a root cause is listed before its effects.

use std::cmp::Reverse;

use skep_model::api::finding::{Finding, FindingId, Severity};

/// Ids of findings that cause other findings, root cause first.
const ROOT_CAUSES: [FindingId; 7] = [
    FindingId::DockerSwarm,
    FindingId::Disk,
    FindingId::Storage,
    FindingId::Docker,
    FindingId::Bpffs,
    FindingId::Nft,
    FindingId::FirewallPorts,
];

/// Sorts the findings, and removes ignored, duplicate and already explained ones.
pub fn sort_and_filter(mut findings: Vec<Finding>, ignored: &[String]) -> Vec<Finding> {
    findings.retain(|finding| !ignored.iter().any(|id| id == finding.id.as_str()));
    let rank = |id: &FindingId| {
        ROOT_CAUSES
            .iter()
            .position(|cause| cause == id)
            .unwrap_or(ROOT_CAUSES.len())
    };
    findings.sort_by_cached_key(|f| (Reverse(f.severity), rank(&f.id), f.id.to_string(), f.text.clone()));
    findings.dedup();
    // Docker's own swarm uses the ports that Skep needs. Hide the port conflict, because its remedy would
    // be to stop Docker.
    if findings
        .iter()
        .any(|finding| finding.id == FindingId::DockerSwarm)
    {
        findings.retain(|finding| finding.id != FindingId::PortsInUse);
    }
    // A closed port already explains why packets from other nodes do not arrive.
    let rules = findings
        .iter()
        .filter(|finding| finding.id == FindingId::FirewallPorts);
    let closed: Vec<u16> = rules.flat_map(|finding| finding.ports.clone()).collect();
    let is_explained = |finding: &Finding| {
        finding.id != FindingId::FirewallPorts
            && !finding.ports.is_empty()
            && finding.ports.iter().all(|port| closed.contains(port))
    };
    findings.retain(|finding| !is_explained(finding));
    findings
}

/// Replaces the advice to run the doctor on this node, which `skep status` gives. The findings of other nodes
/// have an object, and keep that advice.
pub fn replace_own_command(findings: &mut [Finding]) {
    let own = findings.iter_mut().filter(|finding| finding.object.is_empty());
    for finding in own.filter(|finding| finding.advice.command.ends_with("skep doctor")) {
        let advice = &mut finding.advice;
        if finding.id == FindingId::Network {
            advice.command = "journalctl -u skep -n 50".to_string();
        } else if !finding.ports.is_empty() {
            // A rule that closes the port would have replaced this finding.
            advice.explanation += ". No rule of this host is known to close it. Test it again on a manager";
            advice.command = "skep test network".to_string();
        }
    }
}

pub fn render(findings: &[Finding]) -> String {
    let mut text = String::new();
    for finding in findings {
        let severity = finding.severity.as_str();
        text.push_str(&format!("{severity} {}: {}\n", finding.id, finding.text));
        for line in finding.advice.lines("    ") {
            text.push_str(&format!("{line}\n"));
        }
    }
    text
}

pub fn render_silenced(findings: &[Finding]) -> String {
    let line = |finding: &Finding| format!("silenced {}: {}\n", finding.id, finding.text);
    findings.iter().map(line).collect()
}

pub fn summary(findings: &[Finding]) -> String {
    let count = |severity| {
        findings
            .iter()
            .filter(|finding| finding.severity == severity)
            .count()
    };
    match (count(Severity::Error), count(Severity::Warning)) {
        (0, 0) => "nothing is wrong".to_string(),
        (errors, warnings) => format!("errors: {errors}, warnings: {warnings}"),
    }
}

#[cfg(test)]
mod tests {
    use skep_model::api::advice::Advice;

    use super::*;

    #[test]
    fn findings_are_sorted_by_severity_and_deduplicated() {
        let slow = Finding::warning(FindingId::DiskSpeed, "slow", "buy another");
        let down = Finding::error(FindingId::Network, "down", "");
        let found = vec![slow.clone(), down.clone(), slow.clone()];
        let shown = sort_and_filter(found.clone(), &[]);
        assert_eq!(
            render(&shown),
            "error network: down\nwarning disk-speed: slow\n    fix: buy another\n"
        );
        assert_eq!(summary(&shown), "errors: 1, warnings: 1");
        assert_eq!(sort_and_filter(found, &["network".to_string()]), [slow]);
        assert_eq!(summary(&[]), "nothing is wrong");
    }

    #[test]
    fn root_causes_are_listed_first() {
        let ids = ["agent", "disk", "network", "docker-swarm", "ports-in-use"];
        let found = ids.map(|id| Finding::error(id.into(), id, "")).to_vec();
        let shown: Vec<String> = sort_and_filter(found, &[])
            .into_iter()
            .map(|finding| finding.id.to_string())
            .collect();
        assert_eq!(shown, ["docker-swarm", "disk", "agent", "network"]);
    }

    #[test]
    fn the_doctor_refers_to_itself_only_for_other_nodes() {
        let advice = Advice::new("open UDP 4789", "sudo skep doctor");
        let finding = |id: &str, object: &str, ports: &[u16]| Finding {
            object: object.to_string(),
            ports: ports.to_vec(),
            ..Finding::error(id.into(), id, advice.clone())
        };
        let mut found = [
            finding("network", "", &[]),
            finding("peer-vxlan", "", &[4789]),
            finding("network", "n2", &[]),
        ];
        replace_own_command(&mut found);
        assert!(found[1].advice.explanation.starts_with("open UDP 4789. No rule"));
        assert_eq!(
            found.map(|finding| finding.advice.command),
            [
                "journalctl -u skep -n 50",
                "skep test network",
                "sudo skep doctor"
            ]
        );
    }

    #[test]
    fn closed_port_is_reported_once() {
        let on = |id: &str, ports: &[u16]| Finding {
            ports: ports.to_vec(),
            ..Finding::error(id.into(), id, "")
        };
        let found = vec![
            on("peer-vxlan", &[4789]),
            on("peer-probes", &[7946]),
            on("firewall-ports", &[2377, 4789]),
        ];
        let shown: Vec<String> = sort_and_filter(found, &[])
            .into_iter()
            .map(|finding| finding.id.to_string())
            .collect();
        assert_eq!(shown, ["firewall-ports", "peer-probes"]);
    }
}
