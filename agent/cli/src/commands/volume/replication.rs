//! `skep volume replication` and `skep volume failover`.

use anyhow::{bail, ensure};
use skep_client::output::Output;
use skep_client::prompt::confirm;
use skep_host::say;
use skep_model::SECOND;
use skep_orchestrator::duration_format::format_age;
use skep_orchestrator::volume_data::replication_labels::{NODES, parse_interval};
use skep_volume::api::requests::{ListReplications, ProposeFailover, SetInterval, SetNodes, StartFailover};
use skep_volume::replication::user_commands::{FailoverProposal, Overview, ReplicationRow};

use super::backups::since;
use super::jobs::request;
use super::{moves, unpack};
use crate::commands::json;
use crate::commands::stats::format_bytes;
use crate::commands::tables::table;

#[derive(Debug, clap::Subcommand)]
pub enum ReplicationCommand {
    /// Replicate the volumes of all services to standby nodes, or change the interval
    On {
        /// The replication interval. The label skep.volume.replication overrides this
        #[arg(long, value_name = "DURATION", default_value = "1min", value_parser = parse_interval)]
        every: i64,
        /// Set the eligible standby nodes first, as 'skep volume replication restrict' does
        #[arg(long, value_name = "CONSTRAINTS")]
        nodes: Option<String>,
    },
    /// Stop replication and remove the standby copies, except for services with the label
    /// skep.volume.replication or skep.volume.failover
    Off {
        /// Do not prompt before removing standby copies
        #[arg(short, long)]
        yes: bool,
    },
    /// Show the standby node of each volume, and the age of its copy
    Status(Output),
    /// Set the eligible standby nodes. The label skep.volume.replication-nodes overrides this
    Restrict {
        /// Placement constraints such as node.labels.zone!=dmz, or 'all'
        constraints: String,
    },
    /// Extract the data from a standby copy on this host, when its swarm is lost
    Unpack(unpack::UnpackOptions),
}

#[derive(Debug, clap::Args)]
pub struct FailoverOptions {
    /// The name of a volume, or a directory listed in the label skep.volume.bind-mounts. Without it, all
    /// volumes of --from
    #[arg(required_unless_present = "from")]
    pub volume: Option<String>,
    /// The node that is down
    #[arg(long, value_name = "NODE")]
    from: Option<String>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Start the fail-over, and do not wait for it
    #[arg(short, long)]
    detach: bool,
}

pub async fn run(command: ReplicationCommand) -> anyhow::Result<()> {
    match command {
        ReplicationCommand::Status(output) => {
            let overview = request(ListReplications).await?;
            output
                .format
                .print(json::Replications::from(&overview), || format_overview(overview))?;
        }
        ReplicationCommand::On { every, nodes } => {
            // Set the node constraints before turning replication on, so that no data goes to an excluded
            // node between the two requests.
            set_nodes(nodes).await?;
            request(SetInterval(every)).await?;
            let time = format_age(every / SECOND);
            say!(
                "Each volume is replicated to a standby node every {time}. The standby needs space for the volume and for a day of changes."
            );
            say!(
                "Replication is asynchronous: if a node fails, the writes since its last sync are lost. 'skep volume replication status' shows the progress."
            );
        }
        ReplicationCommand::Off { yes } => {
            confirm(yes, "Remove the standby copies and their recovery points?")?;
            request(SetInterval(0)).await?;
            say!(
                "Replication is off, except for services that enable it with a label. Standby copies of a node that is down are kept."
            );
        }
        ReplicationCommand::Restrict { constraints } => set_nodes(Some(constraints)).await?,
        ReplicationCommand::Unpack(options) => unpack::run(options).await?,
    }
    Ok(())
}

/// Sets the constraints, if any, and prints the nodes that may store copies.
async fn set_nodes(constraints: Option<String>) -> anyhow::Result<()> {
    if let Some(constraints) = constraints {
        request(SetNodes(constraints)).await?;
    }
    let overview = request(ListReplications).await?;
    say!("{}", destinations(&overview.nodes));
    Ok(())
}

fn destinations(nodes: &[String]) -> String {
    const MAX_NAMES: usize = 10;
    let names = match nodes.len() {
        0 => return "No node meets the constraints, so nothing is replicated.".to_string(),
        count if count > MAX_NAMES => format!(
            "{} and {} more nodes",
            nodes[..MAX_NAMES].join(", "),
            count - MAX_NAMES
        ),
        _ => nodes.join(", "),
    };
    format!(
        "Volumes may be replicated to {names}. Root on these nodes can read the data. To exclude nodes, use 'skep volume replication restrict' or the label {NODES}."
    )
}

/// Returns a note if the actual replication interval (`real`) is clearly longer than the configured one
/// (`every`). Both are in seconds.
pub fn lag_note(every: i64, real: i64) -> Option<String> {
    (real > every + every / 2 + 5).then(|| format!("the last two syncs were {} apart", format_age(real)))
}

fn format_overview(
    Overview {
        interval_s,
        replications,
        ..
    }: Overview,
) -> String {
    let title = match interval_s {
        0 => "Replication is off, unless a service enables it with a label. Turn it on with 'skep volume replication on'."
            .to_string(),
        _ => format!("Volumes are copied every {}.", format_age(interval_s)),
    };
    if replications.is_empty() {
        return title;
    }
    let mut rows = table(&[
        "VOLUMES", "NODE", "STANDBY", "AGE", "SIZE", "HISTORY", "FREEZE", "FAILOVER", "NOTE",
    ]);
    for row in replications {
        rows.add_row(cells(row));
    }
    format!("{title}\n{rows}")
}

fn cells(row: ReplicationRow) -> [String; 9] {
    let stored = &row.standby;
    let is_complete = stored.times.is_some();
    let if_complete = |text: String| if is_complete { text } else { "-".to_string() };
    let notes = [
        (row.to.is_some() && !is_complete)
            .then(|| format!("initial sync: {} so far", format_bytes(stored.bytes))),
        row.problem,
        lag_note(row.interval_s, row.actual_interval_s),
        row.is_relayed
            .then(|| "through a manager, because TCP port 7947 is closed".to_string()),
    ];
    [
        row.volumes.join(", "),
        row.from,
        row.to.unwrap_or_else(|| "-".to_string()),
        stored
            .times
            .map_or("-".to_string(), |times| since(times.newest_at)),
        if_complete(format_bytes(stored.bytes)),
        stored.times.map_or("-".to_string(), |times| {
            format!(
                "{}, {}",
                since(times.oldest_at),
                format_bytes(stored.history_bytes)
            )
        }),
        if_complete(format!("{} ms", stored.pause_ms)),
        if_complete(row.failover_s.map_or("by hand".to_string(), |wait| {
            format!("after {}", format_age(wait))
        })),
        notes.into_iter().flatten().collect::<Vec<_>>().join("; "),
    ]
}

pub async fn fail_over(options: FailoverOptions) -> anyhow::Result<()> {
    let volume = options
        .volume
        .map(|volume| volume.trim_end_matches('/').to_string());
    let all = request(ProposeFailover {
        volume,
        from: options.from,
    })
    .await?;
    let (eligible, ineligible): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|proposal| proposal.standby.is_ok());
    let Some(from) = eligible.first().map(|proposal| proposal.from.clone()) else {
        bail!(
            "{}",
            ineligible
                .iter()
                .map(describe_failover)
                .collect::<Vec<_>>()
                .join("\n")
        );
    };
    eligible
        .iter()
        .chain(&ineligible)
        .for_each(|proposal| say!("{}", describe_failover(proposal)));
    say!(
        "Writes since the last sync are lost, and so are the standby's recovery points. If {from} comes back, its data is kept under a new name."
    );
    say!("Make sure that {from} is off. If it is only cut off, its tasks may still take writes.");
    confirm(options.yes, "Fail over to the standby?")?;
    let move_ids = request(StartFailover(eligible)).await?;
    moves::watch(&move_ids, options.detach).await?;
    ensure!(ineligible.is_empty(), "some data stays on {from}: see above");
    Ok(())
}

fn describe_failover(proposal: &FailoverProposal) -> String {
    let volumes = proposal.volumes.join(", ");
    let from = &proposal.from;
    match (&proposal.standby, proposal.services.join(", ")) {
        (Err(reason), _) => format!("{volumes} cannot fail over from {from}: {reason}"),
        (Ok((to, at)), services) => {
            let starting = if services.is_empty() {
                ". No task is waiting to start".to_string()
            } else {
                format!(". Starts {services} there")
            };
            format!(
                "{volumes}: {from} -> {to}, whose standby copy is {} old{starting}.",
                since(*at)
            )
        }
    }
}
