//! Runs a node's network without a swarm, for the tests in `main.rs`. The test program starts itself inside
//! the node's namespaces, with the argument `alone`. Each line on standard input describes networks,
//! endpoints or published ports. The program replies to each line with one line.

use std::io::{BufRead, Write};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use clap::Parser;
use skep_docker::engine::Engine;
use skep_docker::gateway_files::GatewayFiles;
use skep_model::{
    Assignments, AttachmentAssignment, EndpointAssignment, FloatingIpAssignment, IngressMode, IpamConfig,
    NetworkAssignment, NetworkAttachment, PeerAssignment, PortConfig, Protocol, PublishedServiceAssignment,
    PublishedTask, RowsSpec, ServiceAssignment, SwarmAssignment, TunnelKey,
};
use skep_network::firewall::io::nftables;
use skep_network::{DesiredNetworkState, Network, NetworkConfig};
use tokio::sync::watch;

/// `alone INDEX ADDRESS ITEM...`: the items are the node's initial assignments.
pub fn run(arguments: &[String]) -> Result<()> {
    let [index, address, known @ ..] = arguments else {
        bail!("alone INDEX ADDRESS ITEM...")
    };
    let mut items = Assignments::default();
    for line in known {
        insert(&line.split_whitespace().collect::<Vec<_>>(), &mut items)?;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    runtime.block_on(serve(index.parse()?, address.parse()?, items))
}

/// Runs `skep tunnel`. The network starts its own executable for that, which is this test program.
pub fn tunnel() -> Result<()> {
    #[derive(Parser)]
    enum Command {
        Tunnel {
            #[arg(long)]
            address: std::net::IpAddr,
            #[arg(long)]
            control: PathBuf,
            #[command(flatten)]
            _log: skep_process::logging::LogOptions,
        },
    }
    let Command::Tunnel {
        address,
        control: socket,
        ..
    } = Command::parse();
    Ok(skep_wireguard::userspace_device::run(address, &socket)?)
}

async fn serve(self_index: u32, address: IpAddr, mut items: Assignments) -> Result<()> {
    let [state_dir, run_dir, plugins] = ["/var/lib/skep", "/run/skep", "/run/docker/plugins"].map(Path::new);
    let driver = skep_network::serve_driver(state_dir, run_dir, plugins).await?;
    let config = NetworkConfig {
        state_dir: PathBuf::from("/var/lib/skep"),
        run_dir: PathBuf::from("/run"),
        pin_dir: PathBuf::from("/sys/fs/bpf/skep"),
        engine: Engine::new(PathBuf::from("/var/run/docker.sock")),
        gateway: GatewayFiles::new(state_dir, run_dir),
        data_path_address: address,
        self_index,
        is_new: true,
        data_path_port: 4789,
        hook: skep_host::options::Attach::Auto.hook(),
        memory: 0,
        fast_path: true,
        mesh_firewall: skep_host::options::MeshFirewall::Auto,
        flow_history: true,
        max_connections: None,
        floating_ip_hook: Some(PathBuf::from(super::floating_ip::HOOK)),
        // Only DNS over TLS for outside clients presents a certificate.
        identity: watch::Sender::default().subscribe(),
    };
    items.put(SwarmAssignment {
        probe_key: vec![7; 32],
        ..Default::default()
    });
    let (sender, desired) = watch::channel(DesiredNetworkState {
        assignments: Arc::new(items.clone()),
        ..DesiredNetworkState::default()
    });
    let network = skep_network::start(config, driver, desired).await?;
    let (lines_sender, mut lines) = tokio::sync::mpsc::channel(1);
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            if lines_sender.blocking_send(line).is_err() {
                break;
            }
        }
    });
    // Prints the PID inside the namespaces, with which a test kills this process.
    respond(&format!("ready {}", std::process::id()));
    while let Some(line) = lines.recv().await {
        let words: Vec<&str> = line.split_whitespace().collect();
        if let ["stop", remove] = words[..] {
            match network.stop(remove == "remove").await {
                Ok(()) => respond("ok"),
                Err(error) => respond(&format!("error {error}")),
            }
            return Ok(());
        }
        match handle_command(&words, &network, &sender, &mut items).await {
            Ok(text) => respond(&text),
            Err(error) => respond(&format!("error {error:#}")),
        }
    }
    network.stop(false).await?;
    Ok(())
}

fn respond(text: &str) {
    println!("{}", text.replace('\n', " "));
    std::io::stdout().flush().unwrap_or_default();
}

async fn handle_command(
    words: &[&str],
    network: &Network,
    sender: &watch::Sender<DesiredNetworkState>,
    items: &mut Assignments,
) -> Result<String> {
    match words {
        ["create-local", id] => {
            let item = items.networks.get(*id).context("no such network")?;
            Ok(network.ensure_local_network(item).await?)
        }
        ["remove-local"] => network
            .remove_unused_networks()
            .await
            .map(|()| "ok".to_string())
            .map_err(Into::into),
        ["problems"] => Ok(format!("problems: {:?}", network.problems().borrow())),
        ["rules"] => Ok(nftables::check().await.map(|()| "taken".to_string())?),
        ["drops"] => Ok(format!("drops: {:?}", network.drops().await?)),
        ["keys"] => {
            let mut tunnel = network.tunnel();
            let state = tunnel.wait_for(|state| !state.keys.is_empty()).await?;
            let keys: Vec<String> = state.keys.iter().map(tunnel_key_text).collect();
            Ok(keys.join(" "))
        }
        ["renew"] => Ok(format!("renewed: {}", network.rotate_keys().await?)),
        ["held"] => Ok(format!(
            "held: {:?}",
            network.floating_ip_owners().borrow().values().next()
        )),
        ["alive"] => Ok(format!("alive: {:?}", network.alive().borrow())),
        ["applied"] => Ok((*network.applied().borrow() == sender.borrow().index).to_string()),
        // Adds an item without waiting until it is applied.
        ["send", item @ ..] => {
            insert(item, items)?;
            send(sender, items);
            Ok("ok".to_string())
        }
        ["remove", key] => {
            remove(key, items).context("no such item")?;
            apply(network, sender, items).await
        }
        _ => {
            insert(words, items)?;
            apply(network, sender, items).await
        }
    }
}

fn insert(words: &[&str], items: &mut Assignments) -> Result<()> {
    items.extend([item(words)?]);
    Ok(())
}

/// Removes the item `KIND/ID`.
fn remove(key: &str, items: &mut Assignments) -> Option<()> {
    let (kind, id) = key.split_once('/')?;
    match kind {
        "attachment" => items.attachments.remove(id).map(drop),
        "endpoint" => items.endpoints.remove(id).map(drop),
        "floating-ip" => items.floating_ips.remove(id).map(drop),
        "network" => items.networks.remove(id).map(drop),
        "published" => items.published.remove(id).map(drop),
        "service" => items.services.remove(id).map(drop),
        _ => None,
    }
}

/// Gives the network these assignments, and returns their index.
fn send(sender: &watch::Sender<DesiredNetworkState>, items: &Assignments) -> u64 {
    let index = sender.borrow().index + 1;
    sender.send_replace(DesiredNetworkState {
        assignments: Arc::new(items.clone()),
        index,
        ..DesiredNetworkState::default()
    });
    index
}

async fn apply(
    network: &Network,
    sender: &watch::Sender<DesiredNetworkState>,
    items: &Assignments,
) -> Result<String> {
    let index = send(sender, items);
    let mut applied = network.applied();
    let waited = tokio::time::timeout(super::DEFAULT_TIMEOUT, applied.wait_for(|&at| at >= index)).await;
    if waited.is_err() {
        bail!("not applied: {:?}", network.problems().borrow());
    }
    Ok("ok".to_string())
}

fn item(words: &[&str]) -> Result<Assignments> {
    let text = |word: &&str| word.to_string();
    Ok(match words {
        ["peer", index, underlay, key @ ..] => Assignments::single(PeerAssignment {
            node_id: format!("node{index}").into(),
            index: index.parse()?,
            underlay: text(underlay),
            ready: true,
            tunnel_keys: key.iter().map(tunnel_key).collect::<Result<_>>()?,
            ..Default::default()
        }),
        ["network", id, vni, subnet, gateway, kind] => Assignments::single(NetworkAssignment {
            network_id: text(id).into(),
            name: text(id),
            vni: vni.parse()?,
            ipam: vec![IpamConfig {
                subnet: text(subnet),
                gateway: text(gateway),
                ..Default::default()
            }],
            internal: *kind == "internal",
            attachable: true,
            ingress: *kind == "ingress",
            encrypted: *kind == "encrypted",
            ..Default::default()
        }),
        ["attachment", id, network, address] => Assignments::single(AttachmentAssignment {
            id: (*id).into(),
            network: NetworkAttachment {
                network_id: text(network).into(),
                addresses: vec![address.parse()?],
                aliases: Vec::new(),
            },
            container_id: String::new(),
            ..Default::default()
        }),
        ["service", id, network, vip] => Assignments::single(ServiceAssignment {
            service_id: text(id).into(),
            network_id: text(network).into(),
            name: text(id),
            vips: vec![vip.parse()?],
            ..Default::default()
        }),
        ["endpoint", id, network, service, address, node, draining] => {
            Assignments::single(EndpointAssignment {
                sources: Vec::new(),
                id: text(id),
                network_id: text(network).into(),
                service_id: text(service).replace('-', "").into(),
                addresses: vec![address.parse()?],
                node_index: node.parse()?,
                names: vec![text(id)],
                draining: *draining == "draining",
                ..Default::default()
            })
        }
        ["published", service, port, target, tasks @ ..] => Assignments::single(PublishedServiceAssignment {
            service_id: text(service).into(),
            service_name: text(service),
            ports: ports(port, target.parse()?)?,
            rows: RowsSpec {
                seed: 42,
                rows_log2: 12,
                algorithm: 1,
            },
            tasks: tasks.iter().map(published_task).collect::<Result<_>>()?,
            ingress_vni: 4096,
            mode: IngressMode::Mesh.into(),
            ..Default::default()
        }),
        ["floating-ip", address, epoch, owners] => Assignments::single(FloatingIpAssignment {
            id: "a".into(),
            index: 1,
            address: address.parse()?,
            epoch: epoch.parse()?,
            owners: owners.split(',').map(str::parse).collect::<Result<_, _>>()?,
            observers: vec![1, 2],
            ..Default::default()
        }),
        _ => bail!("not understood: {words:?}"),
    })
}

/// `SLOT:` and 64 hexadecimal digits.
fn tunnel_key_text(key: &TunnelKey) -> String {
    let digits: String = key.public_key.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{}:{digits}", key.slot)
}

fn tunnel_key(word: &&str) -> Result<TunnelKey> {
    let (slot, word) = word.split_once(':').context("SLOT:KEY")?;
    let bytes = (0..word.len()).step_by(2);
    let byte = |at: usize| {
        Ok(u8::from_str_radix(
            word.get(at..at + 2).context("an odd key")?,
            16,
        )?)
    };
    Ok(TunnelKey {
        slot: slot.parse()?,
        public_key: bytes.map(byte).collect::<Result<_>>()?,
    })
}

/// `80`, `53/udp` or `5000-5099`.
fn ports(word: &str, target_port: u32) -> Result<Vec<PortConfig>> {
    let (numbers, protocol) = match word.strip_suffix("/udp") {
        Some(numbers) => (numbers, Protocol::Udp),
        None => (word, Protocol::Tcp),
    };
    let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
    let port = |published_port| PortConfig {
        protocol: protocol.into(),
        target_port,
        published_port,
        ..Default::default()
    };
    Ok((first.parse::<u32>()?..=last.parse()?).map(port).collect())
}

/// `ADDRESS@NODE`.
fn published_task(word: &&str) -> Result<PublishedTask> {
    let (address, node) = word.split_once('@').context("ADDRESS@NODE")?;
    Ok(PublishedTask {
        task_id: format!("task{address}").into(),
        addresses: vec![address.parse()?],
        node_index: node.parse()?,
        ..Default::default()
    })
}
