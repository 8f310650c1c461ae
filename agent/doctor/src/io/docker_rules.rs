//! Reads Docker's bridges and the host's NAT rules, for `core/docker_rules.rs`.

use skep_docker::engine::Engine;
use skep_host::io::dockerd;
use skep_host::io::firewall::run;

use crate::core::docker_rules::{is_translated, problem};

/// The second program runs only if the first does not show all rules.
const LISTINGS: [(&str, &[&str]); 2] = [("iptables-save", &[]), ("nft", &["--terse", "list", "ruleset"])];

/// Describes the bridges that have running containers, but no NAT rule. Returns `None` if there is none.
///
/// # Errors
/// The Engine does not respond, or the rules cannot be listed.
pub async fn find_problem(engine: &Engine) -> anyhow::Result<Option<String>> {
    // With live-restore, the default bridge keeps the options that it had before this setting.
    if dockerd::settings()?.lacks_iptables {
        return Ok(None);
    }
    let mut bridges = engine.masqueraded_bridges().await?;
    for (program, arguments) in LISTINGS {
        if !bridges.is_empty()
            && let Some(listing) = run(program, arguments).await?
        {
            bridges.retain(|bridge| !is_translated(bridge.subnet, &listing));
        }
    }
    let mut names = Vec::new();
    for bridge in bridges {
        if !engine.containers_on_network(&bridge.id).await?.is_empty() {
            names.push(bridge.name);
        }
    }
    names.sort();
    Ok((!names.is_empty()).then(|| problem(&names)))
}
