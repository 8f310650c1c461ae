//! Tests `skep alert`. The user's webhook must get one alert when a fault begins and one when it ends, even
//! if the leader changes. If the webhook refuses an alert, Skep must show the failure and send the alert
//! again. The webhook's address must stay secret. Wherever else Skep reports a fault, it must use the same
//! words as the alert.

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::Value;
use skep_tests::health::{Repair, check_fault};
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Node, Webhook, swarm, until};

use super::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<Cluster>] = &[slow(
    "alert_is_sent_once_on_firing_and_on_resolution",
    alert_is_sent_once_on_firing_and_on_resolution,
)];

const SECRET: &str = "T0PS3CR3T";
const TOKEN: &str = "B34R3R-70K3N";

/// `state text` of each alert that was sent.
fn received_alerts(webhook: &Webhook) -> Vec<String> {
    let taken = webhook.received();
    let alerts = taken
        .iter()
        .flat_map(|message| message["alerts"].as_array().into_iter().flatten());
    let words = |alert: &Value, field: &str| alert[field].as_str().unwrap_or_default().to_string();
    alerts
        .map(|alert| format!("{} {}", words(alert, "state"), words(alert, "text")))
        .collect()
}

fn wait_for(webhook: &Webhook, wanted: &str) -> Result<()> {
    let (_, took) = until(wanted, DEFAULT_TIMEOUT, || {
        let received = received_alerts(webhook);
        let found = received.iter().filter(|text| text.starts_with(wanted)).count();
        ensure!(found <= 1, "it was sent twice: {received:?}");
        ensure!(found == 1, "{received:?}");
        Ok(Some(()))
    })?;
    println!("    after {took:.1?}: {wanted}");
    Ok(())
}

fn alert_is_sent_once_on_firing_and_on_resolution(cluster: &Cluster) -> Result<()> {
    let webhook = Webhook::start(&cluster.client)?;
    let first = cluster.node(1);
    let second = cluster.node(2);
    let off = first.skep_output(&["alert", "test"])?.refused()?;
    ensure!(off.contains("alerts are off"), "{off}");
    webhook.set_status(500);
    first.skep(&[
        "alert",
        "on",
        &webhook.url(SECRET),
        "--secret",
        TOKEN,
        "--after",
        "3s",
    ])?;
    // A channel that never worked is reported, although no alert is due.
    let accept = || -> Result<()> {
        webhook.set_status(200);
        Ok(())
    };
    check_fault(first, "alerts cannot be sent", Repair::By(&accept))?;
    for node in &cluster.nodes {
        let response = node.skep(&["alert", "test"])?;
        ensure!(
            response.contains(r"returned 200: ok, ... \u001b[2J"),
            "{response}"
        );
    }
    let taken = webhook.received();
    let text = taken.last().and_then(|message| message["text"].as_str());
    ensure!(
        taken.len() == 4 && text.is_some_and(|text| text.contains("node3")),
        "{taken:?}"
    );

    webhook.set_status(500);
    let error = first.skep_output(&["alert", "test"])?.refused()?;
    ensure!(error.contains(r"ok, ... \u001b[2J"), "{error}");
    let nowhere = ["--constraint", "node.labels.no==where", "--detach", "skep-test"];
    first.docker_ok(&[&["service", "create", "--name", "stuck"], &nowhere[..]].concat())?;
    swarm::wait_for_finding(second, "alerts", DEFAULT_TIMEOUT)?;
    webhook.set_status(200);
    let firing = "firing service stuck runs 0 of 1 tasks";
    wait_for(&webhook, firing)?;
    check_alert_ls(second)?;
    check_all_views_agree(second, &webhook)?;

    let leader = swarm::nodes(second)?;
    let leader = leader.iter().find(|[_, _, role]| role == "Leader");
    let leader = leader.context("no leader")?[0].clone();
    let leader = cluster.nodes.iter().find(|node| node.name() == leader);
    let leader = leader.context("the leader is not a node of the test")?;
    leader.stop_agent(Signal::SIGTERM)?;
    let other = cluster.nodes.iter().find(|node| node.name() != leader.name());
    let removed = other
        .context("there is one node only")?
        .docker_ok(&["service", "rm", "stuck"]);
    let ended = removed.and_then(|_| wait_for(&webhook, "resolved service stuck"));
    leader.start_agent()?;
    swarm::wait_for_nodes(first, 3, DEFAULT_TIMEOUT)?;
    ended?;
    wait_for(&webhook, firing)?;

    is_secret(cluster)?;
    second.skep(&["alert", "off"])?;
    let shown = first.skep(&["alert", "ls"])?;
    ensure!(shown.contains("alerts are off"), "{shown}");
    Ok(())
}

fn check_alert_ls(node: &Node) -> Result<()> {
    let (_, _) = until("skep alert ls", DEFAULT_TIMEOUT, || {
        let text = node.skep(&["alert", "ls", "--format", "json"])?;
        let shown: Value = serde_json::from_str(&text)?;
        let mut faults = shown["issues"].as_array().into_iter().flatten();
        let is_sent = |fault: &Value| {
            let text = fault["text"].as_str().unwrap_or_default();
            text.starts_with("service stuck") && fault["since"].is_string() && fault["sent"].is_string()
        };
        ensure!(faults.any(is_sent) && shown["error"].is_null(), "{text}");
        Ok(Some(()))
    })?;
    Ok(())
}

/// `skep status`, `doctor`, `explain` and the dashboard show the alert's text and advice. The metrics have
/// its name.
fn check_all_views_agree(node: &Node, webhook: &Webhook) -> Result<()> {
    let taken = webhook.received();
    let alerts = taken.iter().filter_map(|message| message["alerts"].as_array());
    let alert = alerts.flatten().find(|alert| {
        alert["id"]
            .as_str()
            .is_some_and(|id| id.starts_with("service/stuck/"))
    });
    let alert = alert.context("no alert about the service")?;
    let word = |field: &str| {
        alert[field]
            .as_str()
            .with_context(|| format!("no {field}: {alert}"))
    };
    let text = word("text")?;
    let command = alert["advice"]["command"].as_str().context("no command")?;
    let series = format!(
        r#"skep_health_issue{{check="service",object="stuck",severity="{}"}} 1"#,
        word("severity")?
    );
    let curl = |options: &[&str]| -> Result<String> {
        // The dashboard's stream never ends, so the exit code means nothing.
        let curl = [
            "curl",
            "--silent",
            "--no-buffer",
            "--noproxy",
            "*",
            "--max-time",
            "3",
        ];
        Ok(node.exec(&[&curl[..], options].concat())?.stdout)
    };
    let stream = [
        "--unix-socket",
        "/run/skep/docker.sock",
        "http://docker/skep/watch",
    ];
    node.skep(&["metrics", "on"])?;
    let agreed = until("the same words in all places", DEFAULT_TIMEOUT, || {
        for (source, shown) in [
            ("status", node.skep(&["status", "--all"])?),
            ("doctor", node.skep_output(&["doctor"])?.stdout),
            ("explain", node.skep(&["explain", "stuck"])?),
            ("the dashboard", curl(&stream)?),
        ] {
            // The advice is `skep explain`, which does not advise itself.
            ensure!(
                shown.contains(text) && shown.contains(command) == (source != "explain"),
                "{source} lacks {alert}: {shown}"
            );
        }
        let metrics = curl(&["http://127.0.0.1:7946/metrics/swarm"])?;
        ensure!(metrics.contains(&series), "no {series}: {metrics}");
        Ok(Some(()))
    });
    node.skep(&["metrics", "off"])?;
    agreed.map(drop)
}

fn is_secret(cluster: &Cluster) -> Result<()> {
    for node in &cluster.nodes {
        let ids = node.docker_ok(&["secret", "ls", "--quiet"])?;
        let mut shown = vec![
            node.docker_ok(&["info"])?,
            node.skep(&["alert", "ls", "--format", "json"])?,
            node.skep(&["status", "--format", "json"])?,
            std::fs::read_to_string(node.log("agent"))?,
        ];
        for id in ids.lines() {
            shown.push(node.docker_ok(&["secret", "inspect", id])?);
        }
        let leaks = shown
            .iter()
            .any(|text| text.contains(SECRET) || text.contains(TOKEN) || text.contains('\x1b'));
        ensure!(
            !leaks,
            "{} shows the address, the token or an escape",
            node.name()
        );
    }
    Ok(())
}
