//! Follows the chains of ufw for `core/ufw.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::firewall::core::ufw::rules::{CHAINS, HeldChain, Rules};
use crate::firewall::io::iptables::{self, IPV4, IPV6};
use crate::io::tool_error::ToolError;

#[derive(Default)]
pub struct Ufw {
    chains: BTreeMap<&'static str, HeldChain>,
    /// `None` until the chains were listed.
    pub rules: Option<Arc<Rules>>,
    has_failed: bool,
}

impl Ufw {
    /// Whether the chains must be listed again, even if nothing changes.
    pub fn is_due(&self) -> bool {
        self.has_failed || self.chains.values().any(HeldChain::is_held)
    }

    /// Lists the chains, if they may have changed. `now` is the time since any fixed point.
    ///
    /// # Errors
    /// When iptables cannot be run. The last rules then stay.
    pub async fn refresh(&mut self, has_new_rules: bool, now: Duration) -> Result<(), ToolError> {
        let is_empty = self.chains.values().all(|chain| chain.rules.is_empty());
        if is_empty && !has_new_rules && !self.has_failed {
            return Ok(());
        }
        self.has_failed = true;
        for (tool, [forward, input]) in [IPV4, IPV6].into_iter().zip(CHAINS) {
            let input_rules = iptables::list_rules(tool, input).await?;
            let forward_rules = match input_rules {
                Some(_) => iptables::list_rules(tool, forward).await?,
                None => None,
            };
            for (chain, listed) in [(input, input_rules), (forward, forward_rules)] {
                self.chains
                    .entry(chain)
                    .or_default()
                    .update(listed.unwrap_or_default(), now);
            }
        }
        self.has_failed = false;
        self.rules = Some(Arc::new(Rules::read(|chain| &self.chains[chain].rules)));
        Ok(())
    }
}
