//! Follows the host's own rules for published ports. `watcher.rs` decides when they are read again.

use skep_common::FileError;
use skep_common::blocking::blocking;
use skep_host::error_format::chain;
use skep_host::options::MeshFirewall;
use tokio::time::Instant;

use crate::firewall::core::detour::{Detour, Search};
use crate::firewall::core::docker_user::DockerUser;
use crate::firewall::core::input_filter::InputSearches;
use crate::firewall::core::recent_rules::RecentRules;
use crate::firewall::io::boot::Markers;
use crate::firewall::io::ufw::Ufw;
use crate::firewall::io::{foreign_rules, input_filter, iptables};
use crate::io::tool_error::ToolError;

pub struct UserRules {
    setting: MeshFirewall,
    detour: Detour,
    ipv6_rules: RecentRules,
    is_bridge_filtered: bool,
    input: InputSearches,
    pub ufw: Ufw,
    /// See [`DockerUser::awaits_docker`].
    pub awaits_docker: bool,
    markers: Markers,
    /// The last value passed to [`Markers::record`]. `None` before the first call.
    recorded: Option<bool>,
    started_at: Instant,
}

impl UserRules {
    /// Reads the rules for the reconciler's first pass, which must not open the ports that an earlier agent
    /// has closed.
    pub async fn read(setting: MeshFirewall, markers: Markers) -> Self {
        let mut rules = Self {
            setting,
            detour: Detour::default(),
            ipv6_rules: RecentRules::default(),
            is_bridge_filtered: false,
            input: InputSearches::default(),
            ufw: Ufw::default(),
            awaits_docker: setting != MeshFirewall::Off && markers.must_wait(),
            markers,
            recorded: None,
            started_at: Instant::now(),
        };
        if let Err(error) = rules.refresh(true).await {
            tracing::warn!(error = %chain(&error), "cannot list the host's firewall rules");
        }
        rules
    }

    pub fn current(&self) -> DockerUser {
        DockerUser {
            has_ipv4_rules: self.setting == MeshFirewall::On || self.detour.is_on() || self.awaits_docker,
            has_ufw_rules: self.setting != MeshFirewall::Off
                && self
                    .ufw
                    .rules
                    .as_ref()
                    .is_some_and(|rules| rules.may_refuse_ipv4()),
            has_ipv6_rules: self.ipv6_rules.exist(),
            is_bridge_filtered: self.is_bridge_filtered,
            awaits_docker: self.awaits_docker,
            input: self.input.current(),
        }
    }

    /// Reads the rules again. `has_new_rules` is whether another program may have added one.
    pub async fn refresh(&mut self, has_new_rules: bool) -> Result<(), ToolError> {
        let mesh = self.refresh_mesh(has_new_rules).await;
        let ufw = self.ufw.refresh(has_new_rules, self.started_at.elapsed()).await;
        if self.input.is_due(has_new_rules) {
            let found = input_filter::search().await;
            self.input.record(found.as_ref().ok().copied());
            found?;
        }
        mesh.and(ufw)
    }

    /// An error affects only IPv6.
    async fn refresh_mesh(&mut self, has_new_rules: bool) -> Result<(), ToolError> {
        if self.setting == MeshFirewall::Off {
            return Ok(());
        }
        let was_on = self.detour.is_on();
        if was_on || has_new_rules || self.is_bridge_filtered {
            let search = foreign_rules::search().await;
            self.detour.update(&search, self.started_at.elapsed());
            self.is_bridge_filtered = matches!(search, Search::ClosedByDocker { .. });
            match search {
                _ if self.detour.is_on() == was_on || self.setting == MeshFirewall::On => {}
                Search::Rules(reason) => {
                    tracing::info!(reason, "new connections to the routing mesh pass the firewall");
                }
                _ if was_on => tracing::info!("new connections to the routing mesh bypass the firewall"),
                _ => {}
            }
        }
        let has_ipv6_rules = iptables::has_ipv6_user_rules().await?;
        self.ipv6_rules.update(has_ipv6_rules, self.started_at.elapsed());
        Ok(())
    }

    /// Stores for the next boot whether the host has rules.
    pub async fn record(&mut self) -> Result<(), FileError> {
        let has_rules = self.detour.is_on() || self.ipv6_rules.exist();
        if !self.awaits_docker && self.recorded != Some(has_rules) {
            let markers = self.markers.clone();
            blocking(move || markers.record(has_rules)).await?;
            self.recorded = Some(has_rules);
        }
        Ok(())
    }
}
