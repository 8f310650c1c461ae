//! `skep net isolate` and `skep net policy`: isolate the stacks on a network, and list all network rules.

use anyhow::ensure;
use clap::ValueEnum;
use skep_client::escape;
use skep_client::output::Format;
use skep_host::say;
use skep_model::NetworkIsolation;
use skep_model::api::policy::{PolicyList, SetIsolation};
use skep_model::policy::ISOLATE_LABEL;

use super::tables::table;

#[derive(Debug, clap::Args)]
pub struct IsolateOptions {
    /// An overlay network
    network: String,
    /// audit: refuse nothing, but report what would be refused
    #[arg(value_enum, default_value_t = Mode::On)]
    mode: Mode,
    /// A service that may connect to all stacks, such as Traefik. Skep's gateway always may
    #[arg(long, value_name = "SERVICE")]
    proxy: Vec<String>,
    /// Forget the proxies that were named earlier
    #[arg(long, conflicts_with = "proxy")]
    no_proxy: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Mode {
    On,
    Audit,
    Off,
}

/// # Errors
/// The agent cannot be reached, or rejects the request.
pub async fn isolate(options: IsolateOptions) -> anyhow::Result<()> {
    let IsolateOptions {
        network,
        mode,
        proxy,
        no_proxy,
    } = options;
    ensure!(
        mode != Mode::Off || proxy.is_empty(),
        "--proxy has no effect with 'off'"
    );
    let request = SetIsolation {
        isolation: (mode != Mode::Off).then_some(NetworkIsolation {
            proxies: proxy.clone(),
            audit: mode == Mode::Audit,
        }),
        keep_proxies: proxy.is_empty() && !no_proxy,
    };
    let path = format!("/skep/networks/{}/isolation", escape(&network));
    let SetIsolation { isolation, .. } = skep_client::post(&path, &request).await?;
    let Some(isolation) = isolation else {
        say!("network {network} is not isolated");
        return Ok(());
    };
    let exempt = [vec!["the gateway".to_string()], isolation.proxies]
        .concat()
        .join(" and ");
    if isolation.audit {
        say!(
            "network {network} is audited: connections between stacks are reported, except those from {exempt}"
        );
        say!("see them with: skep flows --follow --verdict audited");
    } else {
        say!("network {network} is isolated: a stack reaches only itself; {exempt} can reach all stacks");
        say!("see refused connections with: skep flows --follow --verdict dropped");
    }
    Ok(())
}

/// # Errors
/// The agent cannot be reached, or rejects the request.
pub async fn list(output: Format) -> anyhow::Result<()> {
    output.print(&skep_client::get("/skep/policy").await?, format_list)
}

fn format_list(list: &PolicyList) -> String {
    if list.rules.is_empty() {
        return "no network is isolated, and no service has network rules".to_string();
    }
    let mut output = table(&["OBJECT", "LABEL", "MODE", "ALLOWS"]);
    for rule in &list.rules {
        let allows = match (rule.label.as_str(), rule.allows.as_str()) {
            (ISOLATE_LABEL, "") => "own stack".to_string(),
            (ISOLATE_LABEL, proxies) => format!("own stack,{proxies}"),
            (_, allows) => allows.to_string(),
        };
        let mode = if rule.audit { "audit" } else { "enforced" };
        output.add_row([
            &format!("{} {}", rule.kind, rule.name),
            &rule.label,
            mode,
            &allows,
        ]);
    }
    output.to_string()
}
