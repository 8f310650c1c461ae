//! The entry point of `skep`. Sets the exit code, prints errors, and makes a panic end the process. The
//! subcommands are in `commands.rs`.

mod commands;

use std::process::ExitCode;

use skep_host::io::process_memory::{disable_core_dumps, purge_eagerly};
use skep_host::{docker_socket, terminal};
use skep_node::{daemon, socket_relay};
use skep_process::lifecycle::{
    AGENT_WORKERS, DEFAULT_WORKERS, abort_on_panic, exit_code, install_tls_provider, runtime,
};
use skep_process::{installed, logging};

use crate::commands::{
    Command, alert, backup, config, cron, dashboard, dns, drain, explain, floating_ip, flows, gateway,
    ingress, install, json, licences, man_pages, metrics, migrate, net, network_test, parse, port_forward,
    ps, restore, secret_versions, silence, socket_switch, stack, stats, status, swarm, upgrade, version,
    volume,
};

/// The allocator is mimalloc, because the C library's allocator took a quarter of a busy leader's CPU time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    skep_common::init_version!();
    abort_on_panic();
    let result = parse().and_then(|cli| run(cli.command));
    exit_code(result.and_then(|()| terminal::check_output()))
}

fn run(command: Command) -> anyhow::Result<()> {
    let runtime = runtime(match command {
        Command::Agent(_) => AGENT_WORKERS,
        _ => DEFAULT_WORKERS,
    })?;
    match command {
        Command::Agent(options) => {
            purge_eagerly();
            disable_core_dumps()?;
            logging::init(&options.log)?;
            install_tls_provider()?;
            installed::open_all();
            runtime.block_on(skep_node::agent::run(options))
        }
        Command::Tunnel {
            address,
            control,
            log,
        } => {
            logging::init(&log)?;
            Ok(skep_wireguard::userspace_device::run(address, &control)?)
        }
        Command::Relay { socket, log } => {
            logging::init(&log)?;
            runtime.block_on(socket_relay::run(socket, docker_socket::ENGINE_SOCKET.into()))
        }
        Command::BeforeDocker(agent) => runtime.block_on(skep_node::docker_start::run(&agent)),
        Command::Shutdown(agent) => runtime.block_on(skep_node::docker_stop::run(&agent)),
        Command::StopSurvivors(agent) => runtime.block_on(skep_node::docker_stop::stop_survivors(&agent)),
        Command::Uninstall { keep: true, agent } => daemon::save_for_purge(&agent),
        Command::Uninstall { keep: false, agent } => {
            logging::init(&agent.log)?;
            install_tls_provider()?;
            runtime.block_on(daemon::uninstall(&agent))
        }
        Command::DockerSocket { command } => runtime.block_on(socket_switch::run(command)),
        Command::Doctor(options) => runtime.block_on(skep_doctor::run(&options, json::Doctor::new)),
        Command::Status(options) => runtime.block_on(status::run(&options)),
        Command::Ps(options) => runtime.block_on(ps::run(&options)),
        Command::Stats(options) => runtime.block_on(stats::run(&options)),
        Command::Volume { command } => runtime.block_on(volume::run(command)),
        Command::Flows(options) => runtime.block_on(flows::run(options)),
        Command::Config(output) => runtime.block_on(config::run(output.format)),
        Command::Install(options) => install::run(&options, &commands::command()),
        Command::Licences(output) => licences::run(output.format),
        Command::Manuals { share } => {
            // Every package build runs this command, so check here that the packaged agent can start.
            skep_ebpf_loader::check_programs()?;
            man_pages::run(&commands::command(), &share)
        }
        Command::Net { command } => runtime.block_on(net::run(command)),
        Command::Test { command } => runtime.block_on(network_test::run(command)),
        Command::Swarm { command } => runtime.block_on(swarm::run(command)),
        Command::Backup(options) => runtime.block_on(backup::run(options)),
        Command::Restore(options) => runtime.block_on(restore::run(options)),
        Command::Migrate { .. } => migrate::run(),
        Command::Stack { command } => runtime.block_on(stack::run(command)),
        Command::Upgrade { command } => runtime.block_on(upgrade::run(command)),
        Command::Gateway { command } => runtime.block_on(gateway::run(command)),
        Command::Drain(options) => runtime.block_on(drain::run(&options)),
        Command::Explain(options) => runtime.block_on(explain::run(&options)),
        Command::Cron { command } => runtime.block_on(cron::run(command)),
        Command::Secret { command } => runtime.block_on(secret_versions::run(command)),
        Command::Metrics { command } => runtime.block_on(metrics::run(command)),
        Command::Dns { command } => runtime.block_on(dns::run(command)),
        Command::Forward(options) => runtime.block_on(port_forward::run(options)),
        Command::Alert { command } => runtime.block_on(alert::run(command)),
        Command::Silence { command } => runtime.block_on(silence::run(command)),
        Command::Ui { command } => runtime.block_on(dashboard::run(command)),
        Command::FloatingIp { command } => runtime.block_on(floating_ip::run(command)),
        Command::Version(output) => runtime.block_on(version::run(output.format)),
        Command::Ingress { command } => runtime.block_on(ingress::run(command)),
    }
}
