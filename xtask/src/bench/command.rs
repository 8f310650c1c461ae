//! The subcommands of `cargo xtask bench`. Each must accept `--smoke`, because the test layer `smoke` runs them all.

use anyhow::Result;
use clap::Subcommand;

use super::agent::Agent;
use super::{control, data, gateway, ingress, net, scale, small};

#[derive(Subcommand)]
pub enum Benchmark {
    /// Kills holders of an ingress address, beside keepalived.
    Ingress(ingress::Options),
    /// What the control plane takes for what users do, beside Docker's own Swarm mode.
    Control(control::Options),
    /// Compares the HTTP gateway's CPU time and memory with HAProxy, nginx, Caddy and Traefik.
    Gateway(gateway::Options),
    /// What the way between two containers costs, beside Docker's own overlay and the kernel's bridge and VXLAN.
    Net(net::Options),
    /// How long a service is silent while its data moves, and how much is sent, beside two passes of rsync.
    Data(data::Options),
    /// Three managers with up to thousands of light nodes: speed, CPU time, memory and bytes.
    Scale(scale::Options),
    /// The memory and the idle CPU time of 12 real nodes with 30 stacks, beside Docker's own Swarm mode.
    Small(Agent),
}

impl Benchmark {
    pub fn run(&self) -> Result<()> {
        match self {
            Self::Ingress(options) => ingress::run(options),
            Self::Control(options) => control::run(options),
            Self::Gateway(options) => gateway::run(options),
            Self::Net(options) => net::run(options),
            Self::Scale(options) => scale::run(options),
            Self::Small(agent) => small::run(agent),
            Self::Data(options) => data::run(options),
        }
    }
}
