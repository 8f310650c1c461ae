//! The subcommands of `cargo xtask bench`. Each must accept `--smoke`, because the test layer `smoke` runs
//! them all.

use anyhow::Result;
use clap::Subcommand;

use super::{control, data, failover, gateway, net, operations, scale, small};

#[derive(Subcommand)]
pub enum Benchmark {
    /// Kills the active node of a floating IP, and compares the failover with keepalived.
    Failover(failover::Options),
    /// Compares the control plane's speed in common operations with Docker Swarm mode.
    Control(control::Options),
    /// Compares the HTTP gateway's CPU time and memory with pingora, HAProxy, nginx, Caddy and Traefik.
    Gateway(gateway::Options),
    /// Compares the cost of container-to-container traffic with Docker's overlay, and with the kernel's
    /// bridge and VXLAN.
    Net(net::Options),
    /// Compares the time of each operation that users call with Docker's socket, Swarm, Compose, restic and rsync.
    Operations(operations::Options),
    /// Compares the downtime and the bytes sent in a volume move with two passes of rsync.
    Data(data::Options),
    /// Measures speed, CPU time, memory and traffic of three managers with up to thousands of simulated
    /// nodes.
    Scale(scale::Options),
    /// Compares the memory and idle CPU time of 12 real nodes with 30 stacks with Docker Swarm mode.
    Small(small::Options),
}

impl Benchmark {
    pub fn run(&self) -> Result<()> {
        match self {
            Self::Failover(options) => failover::run(options),
            Self::Control(options) => control::run(options),
            Self::Gateway(options) => gateway::run(options),
            Self::Net(options) => net::run(options),
            Self::Operations(options) => operations::run(options),
            Self::Scale(options) => scale::run(options),
            Self::Small(options) => small::run(options),
            Self::Data(options) => data::run(options),
        }
    }
}
