//! Finds out whether the host's firewall filters incoming IPv6 packets, as ufw and firewalld do. Such rules
//! apply to the clients of the proxy, but not to clients that the firewall forwards
//! (`host_ports/core/ipv6.rs`).

use std::time::Duration;

use skep_host::error_format::chain;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::firewall::core::input_filter::{input_chains, may_block};
use crate::firewall::io::iptables;
use crate::io::nft;
use crate::io::tool_error::ToolError;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Looks for a filter in the background. The search starts at the first use, so most hosts run no checks.
#[derive(Default)]
pub struct InputFilter(Option<(watch::Receiver<bool>, AbortOnDropHandle<()>)>);

impl InputFilter {
    /// Whether the host is known to have no filter. Once a filter is found, this stays `false`, because a
    /// reload of the firewall removes its rules for a moment.
    pub fn is_absent(&mut self) -> bool {
        let (is_absent, _checker) = self.0.get_or_insert_with(|| {
            let (sender, is_absent) = watch::channel(false);
            let checker = tokio::spawn(check(find_filter, sender));
            (is_absent, AbortOnDropHandle::new(checker))
        });
        *is_absent.borrow()
    }
}

async fn check<F>(mut find: impl FnMut() -> F, is_absent: watch::Sender<bool>)
where
    F: Future<Output = Result<bool, ToolError>>,
{
    loop {
        let found = find().await;
        is_absent.send_replace(matches!(found, Ok(false)));
        match found {
            Ok(false) => {}
            Ok(true) => {
                tracing::info!("the host filters IPv6 input, so IPv6 clients of host ports use the proxy");
                return;
            }
            Err(error) => tracing::warn!(error = %chain(&error), "cannot list the host's IPv6 input rules"),
        }
        sleep(CHECK_INTERVAL).await;
    }
}

async fn find_filter() -> Result<bool, ToolError> {
    // nft does not see the rules of iptables-legacy.
    if iptables::may_block_ipv6_input().await? {
        return Ok(true);
    }
    let listed = nft::list(&[], &["chains"]).await?;
    for [family, table, name] in input_chains(&listed) {
        let rules = nft::list(&[], &["chain", family, table, name]).await?;
        if may_block(&rules) {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_error_counts_as_a_filter_once_and_a_filter_for_good() {
        let error = ToolError::TimedOut("nft", "list", CHECK_INTERVAL);
        let mut results = [Ok(false), Err(error), Ok(false), Ok(true)].into_iter();
        let find = move || ready(results.next().unwrap_or(Ok(false)));
        let (sender, is_absent) = watch::channel(false);
        let _checker = AbortOnDropHandle::new(tokio::spawn(check(find, sender)));
        sleep(CHECK_INTERVAL / 2).await;
        for expected in [true, false, true, false, false] {
            assert_eq!(*is_absent.borrow(), expected);
            sleep(CHECK_INTERVAL).await;
        }
    }
}
