//! Finds the administrator's rules in `DOCKER-USER` that name `docker_gwbridge` as the output interface.
//! Packets to Swarm's tasks leave through that bridge, but packets to Skep's leave through `skep0`.
//! `skep migrate plan` and `skep doctor` list the rules.

use skep_host::core::iptables::GATEWAY_BRIDGE;

use crate::links::core::interfaces::HOST_NAME;

/// Returns such rules, given the output of `iptables-save -t filter`. Returns none if the administrator has
/// adapted the chain, which is the case if a rule names Skep's interface.
pub fn find(filters: &[String]) -> Vec<&str> {
    let lines = filters.iter().flat_map(|saved| saved.lines());
    let mut rules = Vec::from_iter(lines.filter(|rule| rule.starts_with("-A DOCKER-USER ")));
    // An exception matters only if another rule may block.
    let may_block = rules
        .iter()
        .any(|rule| !rule.ends_with("-j ACCEPT") && !rule.ends_with("-j RETURN"));
    let is_adapted = rules.iter().any(|rule| names_output(rule, HOST_NAME));
    rules.retain(|rule| may_block && !is_adapted && names_output(rule, GATEWAY_BRIDGE));
    rules
}

/// Whether the rule selects packets by this output interface.
fn names_output(rule: &str, interface: &str) -> bool {
    let mut words = rule.split_whitespace().skip_while(|word| *word != "-o");
    words
        .nth(1)
        .is_some_and(|pattern| match pattern.strip_suffix('+') {
            Some(prefix) => !prefix.is_empty() && interface.starts_with(prefix),
            None => pattern == interface,
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unadapted_rules_for_the_output_interface_are_found() {
        let cases: &[(&[&str], usize)] = &[
            (&["-i eth0 -o docker_gwbridge -j DROP"], 1),
            (&["-o docker+ -j DROP"], 1),
            (&["-o br-+ -j DROP"], 0),
            (&["-i docker_gwbridge -j DROP", "-s 172.16.0.0/12 -j DROP"], 0),
            (&["-o docker_gwbridge -j RETURN"], 0),
            (&["-o docker_gwbridge -j RETURN", "-j DROP"], 1),
            (&["-o docker_gwbridge -j DROP", "-o skep+ -j DROP"], 0),
        ];
        for (rules, count) in cases {
            let saved = Vec::from_iter(rules.iter().map(|rule| format!("-A DOCKER-USER {rule}")));
            assert_eq!(find(&saved).len(), *count, "{rules:?}");
        }
    }
}
