//! Lists the host's rules for `core/input_filter.rs`.

use serde::de::Error;

use crate::firewall::core::input_filter::{InputFilters, in_nftables};
use crate::firewall::io::iptables;
use crate::io::nft;
use crate::io::tool_error::ToolError;

/// # Errors
/// When nft or iptables cannot list the rules.
pub async fn search() -> Result<InputFilters, ToolError> {
    let unreadable = |error| ToolError::Read("nft", error);
    let ruleset = serde_json::from_str(&nft::list_ruleset().await?).map_err(unreadable)?;
    let mut found = in_nftables(&ruleset).ok_or_else(|| unreadable(Error::missing_field("nftables")))?;
    // nft does not see the rules of iptables-legacy.
    if iptables::has_legacy_tables() {
        found.ipv4 |= iptables::may_block_input(iptables::IPV4).await?;
        found.ipv6 |= iptables::may_block_input(iptables::IPV6).await?;
    }
    Ok(found)
}
