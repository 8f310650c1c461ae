//! `skep migrate serve`: handles the requests of a migration on one host. Reads one request per line of
//! standard input, and responds on standard output. The host switches swarms as a single host does
//! (`single_host.rs`): Docker's `swarm` directory is renamed, never deleted.

use std::fs::{self, File};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use anyhow::{Context, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::{Value, json};
use skep_client::json_accessors::{list, text};
use skep_client::post_long_running;
use skep_docker::engine::create::label;
use skep_docker::socket::restart::Consent;
use skep_docker::socket::{preconditions, takeover};
use skep_host::core::node_addresses::is_local_address;
use skep_host::docker_socket::is_taken;
use skep_host::io::system::interfaces;
use skep_host::io::systemd::systemctl;
use skep_manager::Clock;
use skep_migrate_common::port_forwarding;
use skep_model::ServiceId;
use skep_model::recovery_requests::AddressOptions;
use skep_orchestrator::backup_file::Backup;
use skep_orchestrator::snapshot;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, stdin, stdout};

use super::protocol::{HostRequest, HostStatus, Method, RESPONSE_PREFIX, Swarm};
use crate::engine::agent_api::{self, agent_info, skep_state, start_in_skep};
use crate::engine::docker_daemon::{
    docker_swarm_dir, ensure_no_saved_swarm_dir, ensure_supported_engine, is_in_docker_swarm, rename,
    restore_swarm_dir, saved_swarm_dir, start_docker, start_standalone_containers, stop_docker,
};
use crate::engine::engine_api::EngineApi;
use crate::engine::host_firewall::host_rules;
use crate::engine::{downtime_probe, empty_volumes, inventory, prune_holds, swarm_dir_backup};
use crate::io::udp_probes::{self, ProbeListener};

/// The lock file that is held while the host switches swarms. It is needed because the process of an
/// interrupted command may still be running.
const LOCK_FILE: &str = "/run/skep-migrate-host.lock";

/// # Errors
/// Fails if the connection to the coordinating command breaks.
pub async fn run() -> anyhow::Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "only root can move a host");
    let swarm_dir = docker_swarm_dir().await;
    let mut requests = BufReader::new(stdin()).lines();
    let mut responses = stdout();
    let mut listener = ProbeListener::default();
    while let Some(line) = requests.next_line().await? {
        // Discard serde's error, because it would quote the request.
        let request = serde_json::from_str(&line).ok().context("invalid request")?;
        let response = handle_request(request, &swarm_dir, &mut listener)
            .await
            .map_err(|error| format!("{error:#}"));
        let line = format!("{RESPONSE_PREFIX}{}\n", serde_json::to_string(&response)?);
        responses.write_all(line.as_bytes()).await?;
        responses.flush().await?;
    }
    Ok(())
}

async fn handle_request(
    host_request: HostRequest,
    swarm_dir: &Path,
    listener: &mut ProbeListener,
) -> anyhow::Result<Value> {
    match host_request {
        HostRequest::Version => return Ok(json!(skep_common::version::get())),
        HostRequest::Status => return Ok(json!(host_status(swarm_dir).await?)),
        HostRequest::Check { address } => {
            check(swarm_dir, address).await?;
            return Ok(json!(host_rules().await?));
        }
        HostRequest::Firewall => return Ok(json!(host_rules().await?)),
        HostRequest::OpenTunnelPorts { address } => {
            let address = data_path_address(swarm_dir, address)?;
            listener.open(address)?;
            return Ok(json!(address));
        }
        HostRequest::SendProbes { sender, targets } => udp_probes::send(&sender, &targets)?,
        HostRequest::ReceivedProbes => return Ok(json!(listener.received()?)),
        HostRequest::CloseTunnelPorts => listener.close(),
        HostRequest::Measure => return Ok(json!(downtime_probe::measure_containers(&[]).await?)),
        HostRequest::Inventory => return Ok(json!(inventory::read().await?)),
        HostRequest::Hold(images) => return Ok(json!(prune_holds::acquire(&images).await?)),
        HostRequest::ForwardPorts { table, own } => {
            return Ok(json!(port_forwarding::set(&table, own).await?));
        }
        HostRequest::Api {
            to,
            method,
            path,
            body,
        } => return call_api(to, method, &path, body).await,
        HostRequest::State => {
            return Ok(json!(
                STANDARD.encode(snapshot::encode(&skep_state().await?.state))
            ));
        }
        HostRequest::Release => prune_holds::release().await?,
        HostRequest::SaveFiles => {
            swarm_dir_backup::save(swarm_dir, &swarm_dir_backup::backup_path(swarm_dir)).await?
        }
        HostRequest::RemoveSavedFiles => swarm_dir_backup::remove(&swarm_dir_backup::backup_path(swarm_dir))?,
        HostRequest::StartServices => start_services(swarm_dir).await?,
        HostRequest::StopForwarding => port_forwarding::clear().await?,
        HostRequest::Import(commands) => {
            for command in commands {
                post_long_running("/skep/import", STANDARD.decode(command)?.into()).await?;
            }
        }
        HostRequest::ForceNewCluster { address } => {
            let options = addresses(swarm_dir, address)?;
            let request = json!({
                "ListenAddr": options.listen, "AdvertiseAddr": options.advertise, "DataPathAddr": options.data_path, "ForceNewCluster": true,
            });
            EngineApi::local().post("/swarm/init", &request, None).await?;
        }
        HostRequest::LeaveDocker => leave_docker(swarm_dir).await?,
        HostRequest::CreateSwarm {
            state,
            node_id,
            address,
        } => {
            let backup = Backup {
                created_at: Clock::default().now(),
                node_id,
                state: snapshot::decode(&STANDARD.decode(state)?)?,
            };
            start_in_skep(&backup, addresses(&saved_swarm_dir(swarm_dir), address)?).await?;
        }
        HostRequest::Join {
            token,
            manager,
            address,
        } => {
            let options = addresses(&saved_swarm_dir(swarm_dir), address)?;
            let request = json!({
                "ListenAddr": options.listen, "AdvertiseAddr": options.advertise, "DataPathAddr": options.data_path,
                "RemoteAddrs": [manager], "JoinToken": token,
            });
            post_long_running("/swarm/join", serde_json::to_vec(&request)?.into()).await?;
        }
        HostRequest::CheckReturn => check_return(swarm_dir)?,
        HostRequest::ReturnToDocker => return_to_docker(swarm_dir).await?,
    }
    Ok(Value::Null)
}

async fn call_api(to: Swarm, method: Method, path: &str, body: Option<Value>) -> anyhow::Result<Value> {
    let api = EngineApi::local();
    let body = body.unwrap_or_default();
    match (to, method) {
        (Swarm::Docker, Method::Get) => return api.get(path).await,
        (Swarm::Skep, Method::Get) => return agent_api::get(path).await,
        (Swarm::Docker, Method::Post) => api.post(path, &body, None).await?,
        (Swarm::Skep, Method::Post) => drop(post_long_running(path, body.to_string().into()).await?),
    }
    Ok(Value::Null)
}

async fn host_status(swarm_dir: &Path) -> anyhow::Result<HostStatus> {
    let swarm = if is_in_docker_swarm(swarm_dir) {
        Swarm::Docker
    } else {
        Swarm::Skep
    };
    let info = call_api(swarm, Method::Get, "/info", None).await?;
    let info = &info["Swarm"];
    let state = text(&info["LocalNodeState"]);
    let containers = call_api(Swarm::Docker, Method::Get, "/containers/json", None).await?;
    let services = list(&containers)
        .iter()
        .filter_map(|container| container["Labels"][label::SERVICE_ID].as_str());
    Ok(HostStatus {
        swarm: (swarm == Swarm::Docker || state != "inactive").then_some(swarm),
        error_state: match state.as_str() {
            "active" => String::new(),
            _ => format!("{state} {}", info["Error"].as_str().unwrap_or_default())
                .trim()
                .to_string(),
        },
        node_id: info["NodeID"].as_str().unwrap_or_default().into(),
        is_manager: info["ControlAvailable"] == true,
        has_manager_certificate: swarm == Swarm::Docker && has_manager_certificate(swarm_dir)?,
        running: services.map(ServiceId::from).collect(),
    })
}

/// Whether this host's Docker Swarm certificate is a manager's. The certificate's organizational unit names
/// the role (swarmkit ca/config.go).
fn has_manager_certificate(swarm_dir: &Path) -> anyhow::Result<bool> {
    let path = swarm_dir.join("certificates/swarm-node.crt");
    let what = || format!("read {}", path.display());
    let der = CertificateDer::from_pem_file(&path).with_context(what)?;
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).with_context(what)?;
    let mut units = certificate.subject().iter_organizational_unit();
    Ok(units.any(|unit| unit.as_str() == Ok("swarm-manager")))
}

async fn check(swarm_dir: &Path, address: IpAddr) -> anyhow::Result<()> {
    ensure_no_saved_swarm_dir(swarm_dir)?;
    ensure_supported_engine().await?;
    let data_path = addresses(swarm_dir, address)?
        .data_path
        .parse()
        .unwrap_or(address);
    ensure!(
        is_local_address(data_path, &interfaces()?),
        "no interface has the node's address {data_path}. Hosts behind NAT cannot move host by host"
    );
    preconditions::check().await
}

/// Returns the address at which other hosts will reach this host's tunnel.
fn data_path_address(swarm_dir: &Path, seen: IpAddr) -> anyhow::Result<IpAddr> {
    let options = addresses(swarm_dir, seen)?;
    let advertised = options.advertise.parse().map(|address: SocketAddr| address.ip());
    let address = options.data_path.parse().or(advertised).unwrap_or(seen);
    Ok(if is_local_address(address, &interfaces()?) {
        address
    } else {
        seen
    })
}

/// Returns the addresses with which the host joined Docker Swarm. `seen` is the host's address as the old
/// managers saw it.
fn addresses(swarm_dir: &Path, seen: IpAddr) -> anyhow::Result<AddressOptions> {
    let path = swarm_dir.join("docker-state.json");
    let stored = fs::read(&path).with_context(|| format!("read {}", path.display()))?;
    let stored: Value =
        serde_json::from_slice(&stored).with_context(|| format!("read {}", path.display()))?;
    let field = |name: &str| {
        stored[name]
            .as_str()
            .filter(|text| !text.is_empty())
            .map(String::from)
    };
    Ok(AddressOptions {
        listen: field("ListenAddr").unwrap_or_else(|| "0.0.0.0:2377".to_string()),
        advertise: field("AdvertiseAddr").unwrap_or_else(|| seen.to_string()),
        data_path: field("DataPathAddr").unwrap_or_default(),
    })
}

fn lock() -> anyhow::Result<File> {
    let file = File::create(LOCK_FILE).with_context(|| format!("create {LOCK_FILE}"))?;
    file.lock().with_context(|| format!("lock {LOCK_FILE}"))?;
    Ok(file)
}

/// Starts the agent and Docker. An interrupted command may have left Docker stopped, or its socket only
/// partly moved.
async fn start_services(swarm_dir: &Path) -> anyhow::Result<()> {
    let _lock = lock()?;
    systemctl(&["start", "skep.service"]).await?;
    start_docker().await?;
    let status = host_status(swarm_dir).await;
    if status.is_ok_and(|status| status.swarm.is_some()) || is_in_docker_swarm(swarm_dir) {
        return Ok(());
    }
    match is_taken() {
        true => takeover::take(Consent::Given).await,
        false => takeover::release(Consent::Given).await,
    }
}

async fn leave_docker(swarm_dir: &Path) -> anyhow::Result<()> {
    let _lock = lock()?;
    if is_in_docker_swarm(swarm_dir) {
        // An earlier attempt may have stopped Docker.
        start_docker().await?;
        empty_volumes::record().await?;
        stop_docker().await?;
        rename(swarm_dir, &saved_swarm_dir(swarm_dir))?;
    }
    takeover::take(Consent::Given).await?;
    start_standalone_containers().await?;
    agent_info().await.map(drop)
}

fn check_return(swarm_dir: &Path) -> anyhow::Result<()> {
    ensure!(
        is_in_docker_swarm(swarm_dir) || is_in_docker_swarm(&saved_swarm_dir(swarm_dir)),
        "there is no way back: {} is missing",
        saved_swarm_dir(swarm_dir).display()
    );
    Ok(())
}

/// Returns this host to Docker Swarm. The host must have left Skep's swarm.
async fn return_to_docker(swarm_dir: &Path) -> anyhow::Result<()> {
    let _lock = lock()?;
    if !is_in_docker_swarm(swarm_dir) {
        check_return(swarm_dir)?;
        restore_swarm_dir(swarm_dir).await?;
    }
    start_standalone_containers().await
}
