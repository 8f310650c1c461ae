//! `cargo xtask demo`: starts three nodes, runs a demo, and removes the nodes. With `--keep`, the nodes keep
//! running, and the command explains how to use them. The steps are in `demo/tour.rs`, `demo/failover.rs` and
//! `demo/gateway.rs`.

pub mod dashboard_proxy;
mod failover;
mod gateway;
mod runner;
mod tour;

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use skep_tests::{Cluster, cluster, programs};

use crate::setup::{self, Purpose};
use crate::{build_agent, build_ebpf, host, root, step, stored_ebpf};
use runner::DemoRunner;

const LABEL: &str = "demo";
/// Smoke runs have their own label, so that they never remove a demo that was left running.
const SMOKE_LABEL: &str = "demosmoke";

/// The demos other than the default tour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// A floating IP and its connections survive the failure of the active node.
    Failover,
    /// HTTPS through every node, then an update and a node failure under load.
    Gateway,
}

#[derive(Debug, clap::Args)]
pub struct Options {
    /// The demo to run instead of the default tour.
    #[arg(value_enum)]
    what: Option<Scenario>,
    /// Leaves the cluster running.
    #[arg(long, conflicts_with = "down")]
    keep: bool,
    /// Removes a cluster that was left running.
    #[arg(long)]
    pub down: bool,
    /// Shows what the eBPF programs decide about each packet of a cluster that was left running.
    #[arg(long, conflicts_with_all = ["keep", "down"])]
    pub trace: bool,
    /// Uses a release build of the agent.
    #[arg(long)]
    release: bool,
    /// Uses this agent instead of a build of these sources.
    #[arg(long, conflicts_with = "release")]
    agent: Option<PathBuf>,
    /// Runs all steps with short waits, and skips the checks that depend on timing.
    #[arg(long, conflicts_with_all = ["keep", "down", "trace"])]
    smoke: bool,
}

/// Runs the demo and removes the nodes. With `keep`, leaves the three-node swarm running.
pub fn run(options: &Options) -> Result<()> {
    let Options { what, keep, .. } = *options;
    let should_prebuild =
        options.agent.is_none() && !options.release && !root::is_elevated() && !build_ebpf::is_up_to_date()?;
    host::check(host::NODES, should_prebuild)?;
    // The tour starts none of the other programs. In a cluster that is kept, the user may try anything.
    let is_agent_only = what.is_none() && !keep;
    // The stored eBPF programs save a newcomer their toolchain.
    let uses_stored = is_agent_only && stored_ebpf::is_current()?;
    match what {
        None if options.agent.is_some() => {}
        _ if uses_stored => setup::run_only(&[Purpose::Agent, Purpose::Nodes], false)?,
        _ if is_agent_only => setup::run_only(Purpose::AGENT_ONLY, false)?,
        Some(Scenario::Gateway) => setup::run(Purpose::DEMO_GATEWAY, false)?,
        _ => setup::run(Purpose::DEMO, false)?,
    }
    let binary = match &options.agent {
        Some(agent) => std::path::absolute(agent)?,
        None => {
            if !uses_stored {
                build_ebpf::run()?;
            }
            match is_agent_only {
                true => build_agent::without_companions(options.release)?,
                false => build_agent::for_nodes(options.release)?,
            }
        }
    };
    root::elevate()?;
    let cluster = step::timed("start three nodes", || start(options, binary.clone()))?;
    let demo = DemoRunner::new(&cluster, binary, options.smoke);
    demo.print_legend();
    let result = match what {
        None => tour::run(&demo, keep),
        Some(Scenario::Failover) => failover::run(&demo),
        Some(Scenario::Gateway) => gateway::run(&demo),
    };
    demo.print_summary();
    match result {
        Ok(()) if keep => leave_running(cluster),
        Ok(()) => {
            step::timed("remove the nodes", || {
                drop(cluster);
                Ok(())
            })?;
            println!("All checks passed, and nothing is left behind.");
            Ok(())
        }
        Err(error) => {
            println!(
                "\nThe logs of dockerd and the agents are in {}.",
                cluster.logs().display()
            );
            Err(error.context("the demo failed"))
        }
    }
}

fn start(options: &Options, binary: PathBuf) -> Result<Cluster> {
    if !options.smoke && cluster::take_down(LABEL)? > 0 {
        println!("    removed an earlier demo");
    }
    let label = if options.smoke { SMOKE_LABEL } else { LABEL };
    let builder = Cluster::builder(label).nodes(3).agent(binary);
    let cluster = if options.keep { builder.detached() } else { builder }.build()?;
    println!(
        "    each has namespaces, a dockerd and a skep agent of its own; a client is on the same segment"
    );
    Ok(cluster)
}

fn cluster_file() -> PathBuf {
    skep_tests::target_dir().join("demo/cluster.json")
}

fn leave_running(cluster: Cluster) -> Result<()> {
    let description = cluster.describe().context("describe the cluster")?;
    let path = cluster_file();
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    fs::write(&path, serde_json::to_vec_pretty(&description)?)
        .with_context(|| format!("write {}", path.display()))?;
    let sudo = root::sudo_prefix();
    println!("\nThe cluster is still running. Use it with the machine's own docker CLI:\n");
    for node in &description.nodes {
        println!(
            "    {sudo}{} -H {} node ls        # {}, {}",
            programs::command_name("docker"),
            node.docker_host,
            node.name,
            node.address
        );
    }
    let link = dashboard_proxy::open(cluster.node(1), description.nodes[0].pid)?;
    println!("\nThe dashboard, in a browser on this machine (it asks about the certificate):\n\n    {link}");
    println!("\nFrom the outside client, a port that a service publishes on every node:\n");
    println!(
        "    {sudo}nsenter --net={} {} wget -qO- http://{}:8080/",
        description.client.netns,
        programs::command_name("busybox"),
        description.nodes[0].address
    );
    println!(
        "\nTo kill a node, kill its init process, for example: {sudo}kill -9 {}",
        description.nodes[2].pid
    );
    println!("Machine-readable: {}", path.display());
    println!("Logs: {}", cluster.logs().display());
    println!("To remove it all: cargo xtask demo --down");
    cluster.keep()
}

/// Replaces this process with `skep-tracer`, for a cluster that `--keep` left running.
pub fn trace() -> Result<()> {
    let cluster = cluster_file();
    ensure!(
        cluster.exists(),
        "no demo is running: start one with `cargo xtask demo --keep`"
    );
    root::authorize("load eBPF programs")?;
    let object = step::timed("build the eBPF programs that log", build_ebpf::build_traced)?;
    let tracer = build_agent::tool("skep-tracer", false)?;
    let mut command = Command::new(tracer);
    command.arg(cluster).arg(object);
    Err(root::command(command).exec()).context("start skep-tracer")
}

/// Removes a cluster that `--keep` left running.
pub fn down() -> Result<()> {
    root::authorize("remove the nodes")?;
    root::elevate_without_nodes()?;
    let count = step::timed("remove the nodes", || cluster::take_down(LABEL))?;
    println!(
        "{}",
        if count == 0 {
            "there was no demo"
        } else {
            "nothing is left"
        }
    );
    let path = cluster_file();
    if path.exists() {
        fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
    }
    Ok(())
}
