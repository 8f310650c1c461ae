//! Reads the host's firewall rules by running `iptables-save` and `nft` with a timeout.

use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::Value;
use tokio::process::Command;
use tokio::time::timeout;

use crate::core::iptables::{ListedChain, Listing};
use crate::core::nft;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the output of `iptables-save` for each variant of iptables (legacy and nft). The variant in use
/// comes first. The other variant is included only if it has rules or drops packets.
///
/// # Errors
/// An installed command fails.
pub async fn iptables_save() -> anyhow::Result<Vec<String>> {
    let Some(in_use) = run("iptables-save", &["-t", "filter"]).await? else {
        return Ok(Vec::new());
    };
    // The legacy command would create the table `filter` if it is missing.
    let has_legacy = tokio::fs::read_to_string("/proc/net/ip_tables_names")
        .await
        .is_ok_and(|tables| tables.lines().any(|table| table == "filter"));
    let mut all = vec![in_use];
    if has_legacy {
        for variant in ["legacy", "nft"] {
            let other = run(&format!("iptables-{variant}-save"), &["-t", "filter"]).await?;
            all.extend(other.filter(|other| is_in_use_too(&Listing::parse(other), &Listing::parse(&all[0]))));
        }
    }
    Ok(all)
}

fn is_in_use_too(other: &Listing, first: &Listing) -> bool {
    let has_effect = |chain: &ListedChain| chain.has_drop_policy() || !chain.rules.is_empty();
    let [rules, first_rules] =
        [other, first].map(|listing| listing.chains.iter().flat_map(|chain| &chain.rules));
    other.chains.iter().any(has_effect) && rules.ne(first_rules)
}

/// Returns the nftables ruleset as JSON, or null if `nft` is not installed.
///
/// # Errors
/// Fails if `nft` fails, or prints invalid JSON.
pub async fn ruleset() -> anyhow::Result<Value> {
    match run("nft", &["--json", "list", "ruleset"]).await? {
        Some(text) => serde_json::from_str(&text).context("read what nft prints"),
        None => Ok(Value::Null),
    }
}

/// Like [`ruleset`], but without the elements of sets, of which a blocklist can have millions.
///
/// # Errors
/// Fails if `nft` is missing, fails, or prints an unknown format.
pub async fn terse_ruleset() -> anyhow::Result<Value> {
    let listed = run("nft", &["--json", "--terse", "list", "ruleset"]).await?;
    let ruleset = serde_json::from_str(&listed.context("nft is not installed")?)?;
    ensure!(nft::is_listing(&ruleset), "nft prints an unknown format");
    Ok(ruleset)
}

/// Returns a command's output, or `None` if the command is not installed.
///
/// # Errors
/// Fails if the command fails or times out.
pub async fn run(program: &str, arguments: &[&str]) -> anyhow::Result<Option<String>> {
    let output = Command::new(program).args(arguments).kill_on_drop(true).output();
    let output = match timeout(COMMAND_TIMEOUT, output).await {
        Err(_) => bail!("{program} did not respond within {} s", COMMAND_TIMEOUT.as_secs()),
        Ok(Err(error)) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Ok(output) => output.with_context(|| format!("run {program}"))?,
    };
    if !output.status.success() {
        bail!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(Some(String::from_utf8_lossy(&output.stdout).into_owned()))
}
