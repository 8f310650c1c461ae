//! Serves `docker service logs` for a service or a task. Checks `--tail` and `--since`, and passes the
//! options on. `logs/collector.rs` selects the tasks and reports missing logs, `logs/follow.rs` implements
//! `--follow`, and `core/log_rewriter.rs` formats the lines.
//!
//! If one log cannot be read, the client still gets the others, and the stream ends with Swarm's warning.

mod collector;
mod follow;
mod source;

use std::sync::Arc;

use hyper::StatusCode;
use skep_manager::ControlError;
use tokio::sync::mpsc;

use crate::Api;
use crate::core::name_lookup;
use crate::core::query::Query;
use crate::core::time::parse_timestamp;
use crate::core::version::ApiVersion;
use crate::daemon::{ApiError, Membership};
use crate::response::{ApiResult, bad_request, channel_body, lookup, require_manager, with_content_type};
use collector::{LogCollector, Selector};
use follow::{Stopped, follow_all};

pub use source::container_log;

/// The number of chunks buffered for a slow client, across all tasks. A full buffer blocks the Engines'
/// streams.
const CHANNEL_CAPACITY: usize = 32;
/// The first API version in which multiplexed log streams have their own content type.
const MULTIPLEXED_SINCE: ApiVersion = ApiVersion::v1(42);

pub async fn service(
    api: &Arc<Api>,
    reference: &str,
    version: Option<ApiVersion>,
    query: &Query,
) -> ApiResult {
    let manager = require_manager(api.daemon.membership())?;
    validate_query(query)?;
    let (_, service) = lookup(&manager, |state| name_lookup::service(state, reference)).await?;
    let tty = service.spec.task.container.tty;
    stream(api, Selector::Service(service.id.clone()), tty, version, query)
}

pub async fn task(api: &Arc<Api>, reference: &str, version: Option<ApiVersion>, query: &Query) -> ApiResult {
    let manager = require_manager(api.daemon.membership())?;
    validate_query(query)?;
    let (_, task) = lookup(&manager, |state| name_lookup::task(state, reference)).await?;
    let tty = task.spec.container.tty;
    stream(api, Selector::Task(task.id.clone()), tty, version, query)
}

/// Validates the query as moby does (daemon/server/router/swarm/helpers.go swarmLogs,
/// daemon/cluster/services.go ServiceLogs).
fn validate_query(query: &Query) -> Result<(), ApiError> {
    if !query.flag("stdout") && !query.flag("stderr") {
        return Err(bad_request("must specify at least one of 'stdout' or 'stderr'"));
    }
    let since = query.get("since");
    if !since.is_empty() && parse_timestamp(since).is_none() {
        return Err(bad_request(format!("invalid value for \"since\": {since}")));
    }
    match query.get("tail") {
        "" | "all" => Ok(()),
        number => match number.parse::<i64>() {
            Ok(0..) => Ok(()),
            Ok(_) => Err(bad_request("negative tail values not supported")),
            Err(_) => Err(bad_request("tail value must be a positive integer or \"all\"")),
        },
    }
}

fn stream(
    api: &Arc<Api>,
    selector: Selector,
    tty: bool,
    version: Option<ApiVersion>,
    query: &Query,
) -> ApiResult {
    let Membership::Manager(member, manager) = api.daemon.membership() else {
        // The node has just stopped being a manager.
        return Err(ApiError::from(ControlError::Stopped));
    };
    let (sender, receiver) = mpsc::channel(CHANNEL_CAPACITY);
    let collector = LogCollector {
        api: Arc::clone(api),
        manager,
        local_node_id: member.node_id,
        selector,
        query: engine_query(query),
        details: query.flag("details"),
        hides_engine_details: query.flag("skep-hide-attributes"),
        timestamps: query.flag("timestamps"),
        follow: query.flag("follow"),
        tty,
        sender,
    };
    tokio::spawn(run(collector));

    let content_type = if !tty && version.is_none_or(|version| version >= MULTIPLEXED_SINCE) {
        "application/vnd.docker.multiplexed-stream"
    } else {
        "application/vnd.docker.raw-stream"
    };
    Ok(with_content_type(
        StatusCode::OK,
        content_type,
        channel_body(receiver),
    ))
}

/// The query to send to the Engines.
fn engine_query(query: &Query) -> Query {
    let keys = [
        "follow",
        "stdout",
        "stderr",
        "since",
        "timestamps",
        "tail",
        "details",
    ];
    let mut forwarded = Query::default();
    for key in keys.into_iter().filter(|key| query.has(key)) {
        forwarded.set(key, query.get(key).to_string());
    }
    forwarded
}

/// Runs until all logs have ended or the client disconnects. If this node's manager or API stops first, the
/// client gets an error.
async fn run(collector: LogCollector) {
    let collector = Arc::new(collector);
    let reading = async {
        if collector.follow {
            follow_all(&collector).await
        } else {
            collector.read_all().await;
            Ok(())
        }
    };
    let ended = tokio::select! {
        ended = reading => ended,
        () = collector.sender.closed() => return,
        () = collector.api.shutdown.cancelled() => Err(Stopped),
    };
    if let Err(Stopped) = ended {
        collector
            .report_incomplete(vec![ControlError::Stopped.to_string()])
            .await;
    }
}
