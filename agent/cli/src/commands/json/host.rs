//! The JSON of the commands that show the settings and versions of a host or of the swarm.

use skep_model::api::setting::Source;
use skep_model::api::{metrics, setting, tokens, ui, upgrade};

use super::define::{Time, documents, list, non_empty, views};

documents! {
    struct Switch {
        on: bool,
    }

    struct Versions {
        /// The version of this program.
        client: &'static str,
        /// Null if the agent does not respond.
        agent: Option<String>,
        /// The version of the agent's Docker Engine. Null if either does not respond.
        docker: Option<String>,
    }

    /// A third-party component.
    struct Component {
        name: &'static str,
        version: &'static str,
        /// An SPDX expression.
        licence: &'static str,
        /// The URL of the source code.
        source: String,
    }

    struct Config {
        /// Why the agent does not respond. The settings then come from the file and the defaults.
        agent_error: Option<String>,
        settings: Vec<Setting>,
        /// The settings that a restart of the agent will change.
        after_restart: Vec<Setting>,
    }
}

views! {
    struct Setting(setting: setting::Setting) {
        name: String,
        value: Option<String>,
        /// `default`, `file`, `environment` or `option`.
        from: &'static str = match setting.from {
            Source::Default => "default",
            Source::File(_) => "file",
            Source::Environment(_) => "environment",
            Source::Option(_) => "option",
        },
    }

    struct Metrics(status: metrics::MetricsStatus) {
        on: bool = status.config.listen.is_some(),
        /// The address and port on which nodes serve metrics.
        listen: Option<String> = status.config.listen.clone(),
        /// The networks that may read the metrics.
        allowed: Vec<String> = status.config.allowed.clone(),
        /// Why this node serves no metrics.
        error: Option<String> = non_empty(&status.error),
    }

    struct Dashboard(status: ui::UiStatus) {
        /// Whether this node serves the dashboard.
        on: bool = status.is_served == Some(true),
        /// Why this node does not serve the dashboard.
        error: Option<String> = status.problem.clone(),
    }

    struct JoinToken(token: tokens::TokenInfo) {
        id: String = token.id.to_string(),
        /// `manager` or `worker`.
        role: String,
        /// Null if there is no limit.
        uses_left: Option<u32>,
        created_at: Time = Time::from_rfc3339(&token.created_at),
        expires_at: Option<Time> = token.expires_at.as_ref().map(Time::from_rfc3339),
    }

    struct Upgrade(status: upgrade::UpgradeStatus) {
        /// The swarm's feature level.
        level: u32,
        /// The highest level that all nodes support.
        common: u32,
        /// When the level rises automatically.
        due: Option<Time> = status.due.as_ref().map(Time::from_rfc3339),
        nodes: Vec<NodeVersion> = list(&status.nodes),
    }

    struct NodeVersion(node: upgrade::NodeLevel) {
        node: String,
        /// Null if the node has reported no version.
        version: Option<String> = non_empty(&node.version),
        /// The highest level that the node supports.
        max_level: u32,
    }
}
