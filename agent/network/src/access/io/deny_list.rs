//! Writes the deny list (`skep ingress deny`) to the data plane and to the firewall. After the first update,
//! only the bans that changed are written. Both copies stay in force while the agent is down.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use skep_ebpf_loader::{Datapath, DatapathError};
use skep_model::{DenyListChanges, DenyShard};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::access::core::deny_list::{DenyRules, DenyTable, InstalledTable, TABLES, removal_script};
use crate::io::nft;
use crate::io::tool_error::ToolError;

/// How often to retry after an error, and to check that no other program has removed the table.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Writes the deny list for the network reconciler.
#[derive(Debug, Default)]
pub struct DenyListWriter {
    /// The rules in the eBPF maps. `None` if they are unknown: at the start, and after an error.
    pub maps: Option<DenyRules>,
    /// The desired firewall table. `None` until the first update of the network.
    pub table: watch::Sender<Option<DenyTable>>,
    /// Why the firewall table is not up to date.
    pub problem: watch::Sender<Option<String>>,
}

impl DenyListWriter {
    /// Writes the bans and exemptions to the eBPF maps. This call blocks. Normally it writes only the changes
    /// since the previous call. After an error, the next call compares the entire list with the maps.
    pub fn sync_maps(&mut self, datapath: &mut Datapath, rules: &DenyRules) -> Result<(), DatapathError> {
        if self.maps.as_ref() == Some(rules) {
            return Ok(());
        }
        let written = self.maps.take();
        // Write the exemptions before adding bans, and clear the exemptions only after removing the last ban.
        // Otherwise a node of the swarm could be banned for a moment.
        if !rules.list.is_empty()
            && written
                .as_ref()
                .is_none_or(|written| written.exempt != rules.exempt)
        {
            datapath.replace_ban_exemptions(rules.exempt.iter().copied())?;
        }
        match written {
            Some(written) => {
                let changes = DenyListChanges::between(&written.list, &rules.list);
                datapath.update_bans(&changes.added, &changes.removed)?;
            }
            None => datapath.replace_bans(rules.list.values().flat_map(DenyShard::networks))?,
        }
        if rules.list.is_empty() {
            datapath.replace_ban_exemptions(std::iter::empty())?;
        }
        self.maps = Some(rules.clone());
        Ok(())
    }

    /// Returns a future that keeps the firewall table up to date. The future runs concurrently with the
    /// reconciler's updates, because loading a long list takes seconds.
    pub fn maintain_table(&self) -> impl Future<Output = Infallible> + use<> {
        let mut tables = self.table.subscribe();
        let problem = self.problem.clone();
        async move {
            let mut installed = None;
            loop {
                let desired = tables.borrow_and_update().clone();
                let mut needs_check = false;
                if let Some(desired) = desired {
                    let error = sync_table(&mut installed, &desired).await.err();
                    needs_check = error.is_some() || !desired.is_empty();
                    let text =
                        |error| format!("the deny list is not up to date in this node's firewall: {error}");
                    problem.send_replace(error.map(text));
                }
                tokio::select! {
                    Ok(()) = tables.changed() => {}
                    () = sleep(CHECK_INTERVAL), if needs_check => {}
                    else => return pending().await,
                }
            }
        }
    }
}

/// Changes the kernel's table to `desired`. After an error, `installed` is `None`, and the next call replaces
/// the entire table.
async fn sync_table(installed: &mut Option<InstalledTable>, desired: &DenyTable) -> Result<(), ToolError> {
    let previous = installed.take();
    if desired.is_empty() {
        return apply_deny_table(&removal_script()).await;
    }
    let (table, scripts) = match previous {
        Some(mut table) if has_deny_table(table.name).await? => {
            let scripts = table.update(desired);
            (table, scripts)
        }
        _ => {
            let is_first_in_use = has_deny_table(TABLES[0]).await?;
            InstalledTable::create(TABLES[usize::from(is_first_in_use)], desired)
        }
    };
    for script in scripts {
        apply_deny_table(&script).await?;
    }
    *installed = Some(table);
    Ok(())
}

/// Changes the table of the deny list in one transaction.
///
/// # Errors
/// When nft is missing or refuses the script.
async fn apply_deny_table(script: &str) -> Result<(), ToolError> {
    nft::apply("update table skep_deny", script).await
}

/// Whether the deny list table `name` is active. This dry-runs a command on the table (`nft -c`), because
/// `nft list` would read all bans.
///
/// # Errors
/// When nft is not installed.
async fn has_deny_table(name: &str) -> Result<bool, ToolError> {
    let script = format!("flush chain {name} skep_limits\n");
    nft::is_accepted("check for table skep_deny", &["-c", "-f", "-"], &script).await
}
