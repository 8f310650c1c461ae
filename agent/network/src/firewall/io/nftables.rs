//! Checks and removes the nftables table `skep`.

use std::collections::BTreeSet;

use skep_model::api::advice::Advice;

use crate::NetworkError;
use crate::access::core::{confined_bridges, deny_list};
use crate::core::interface_names::InterfaceNames;
use crate::core::problems::{Problem, Problems};
use crate::dns::core::rate_limit;
use crate::firewall::core::ruleset::TABLE;
use crate::firewall::core::{docker_user, samples};
use crate::io::tool_error::ToolError;
use crate::io::{nft, sysctl};

/// Reports a problem if the node does not forward its containers' packets.
///
/// # Errors
/// When the kernel's setting cannot be read.
pub fn check_forwarding(problems: &mut Problems) -> Result<(), NetworkError> {
    if !sysctl::is_forwarding()? {
        let text = "net.ipv4.ip_forward is 0: containers do not reach the outside";
        // Skep does not enable forwarding if dockerd's firewall rules are missing, because the host would
        // then be an open router.
        let command =
            "sysctl -w net.ipv4.ip_forward=1 && echo net.ipv4.ip_forward=1 >>/etc/sysctl.d/99-skep.conf";
        let advice = Advice::new("enable it, also for the next boot", command);
        problems.push(Problem::new(text, advice));
    }
    Ok(())
}

/// Whether Skep's nftables table exists.
///
/// # Errors
/// When nft is not installed.
pub async fn exists() -> Result<bool, ToolError> {
    nft::has_chain("inet", TABLE, "skep_postrouting").await
}

/// Whether the tables exist that apply the host's firewall to the routing mesh.
///
/// # Errors
/// When nft is not installed.
pub async fn has_user_table() -> Result<bool, ToolError> {
    Ok(nft::has_chain("ip", "skep_user", "skep_admit").await?
        && nft::has_chain("netdev", "skep_user", "skep_return").await?)
}

/// Whether the table that marks the packets of confined containers on bridges exists.
///
/// # Errors
/// When nft is not installed.
pub async fn has_bridge_table() -> Result<bool, ToolError> {
    nft::has_chain(
        "bridge",
        confined_bridges::TABLE_NAME,
        confined_bridges::TABLE_CHAIN,
    )
    .await
}

/// Whether Docker uses its nftables backend.
///
/// # Errors
/// When nft is not installed.
pub async fn has_docker_table() -> Result<bool, ToolError> {
    nft::has_chain("ip", "docker-bridges", "filter-FORWARD").await
}

/// Removes Skep's nftables tables if they exist.
///
/// # Errors
/// When nft is missing or refuses the script.
pub async fn remove() -> Result<(), ToolError> {
    let dns_removal = rate_limit::script(&BTreeSet::new());
    let deny_removal = deny_list::removal_script();
    let user_removal = docker_user::removal_script();
    let mut script =
        format!("{dns_removal}{deny_removal}{user_removal}table inet {TABLE}\ndelete table inet {TABLE}\n");
    if has_bridge_table().await? {
        script += &confined_bridges::script(&BTreeSet::new(), &InterfaceNames::default());
    }
    nft::apply("remove table skep", &script).await
}

/// Checks that nft and the kernel accept all kinds of rules that Skep writes. Nothing is changed.
///
/// # Errors
/// When nft is missing or refuses a rule.
pub async fn check() -> Result<(), ToolError> {
    for script in samples::scripts() {
        nft::run("take Skep's rules", &["-c", "-f", "-"], &script).await?;
    }
    Ok(())
}
