//! `skep migrate serve`: handles the requests of a migration on one host. Reads one request per line of standard input, and responds on standard output. The host switches swarms as a single host does (`in_place.rs`): Docker's `swarm` directory is renamed, never deleted.

use std::fs::{self, File};
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::{Value, json};
use skep_client::json::{list, text};
use skep_client::post_slowly;
use skep_docker::engine::create::label;
use skep_docker::socket::switch;
use skep_host::core::own_addresses::is_here;
use skep_host::docker_socket::{is_taken, of_engine};
use skep_host::io::system::interfaces;
use skep_host::io::systemd::systemctl;
use skep_manager::Clock;
use skep_model::restore::AddressOptions;
use skep_orchestrator::backup::Backup;
use skep_orchestrator::snapshot;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, stdin, stdout};

use super::orders::{ANSWER, Facts, Method, Order, Swarm, VERSION};
use crate::engine::back::skep_state;
use crate::engine::engine_api::Api;
use crate::engine::in_place::{agent_info, rename, saved, start_docker, start_plain_containers, stop_docker};
use crate::engine::reading::{docker_folder, hand_over, host_rules, is_in_docker_swarm};
use crate::engine::undo::give_folder_back;
use crate::engine::{files, holds, inventory, measure, progress};

/// Held while the host switches swarms, because the process of an interrupted command may still be running.
const LOCK: &str = "/run/skep-migrate-host.lock";

/// # Errors
/// The command that sends the requests has gone away.
pub async fn run() -> anyhow::Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "only root can move a host");
    let folder = docker_folder().await;
    let (mut orders, mut answers) = (BufReader::new(stdin()).lines(), stdout());
    while let Some(line) = orders.next_line().await? {
        // Discard serde's error, because it would quote the request.
        let order = serde_json::from_str(&line).ok().context("this is no order")?;
        let answer = carry_out(order, &folder)
            .await
            .map_err(|error| format!("{error:#}"));
        let line = format!("{ANSWER}{}\n", serde_json::to_string(&answer)?);
        answers.write_all(line.as_bytes()).await?;
        answers.flush().await?;
    }
    Ok(())
}

async fn carry_out(order: Order, folder: &Path) -> anyhow::Result<Value> {
    match order {
        Order::Greet => return Ok(json!(VERSION)),
        Order::Look => return Ok(json!(look(folder).await?)),
        Order::Check { address } => {
            check(folder, address).await?;
            return Ok(json!(host_rules().await?));
        }
        Order::Firewall => return Ok(json!(host_rules().await?)),
        Order::Measure => return Ok(json!(measure::containers(&of_engine(None), &[]).await?)),
        Order::Inventory => return Ok(json!(inventory::read().await?)),
        Order::Hold(images) => return Ok(json!(holds::place(&images).await?)),
        Order::Pass { table, own } => return Ok(json!(crate::forwarding::set(&table, own).await?)),
        Order::Ask {
            to,
            method,
            path,
            body,
        } => return ask(to, method, &path, body).await,
        Order::State => {
            return Ok(json!(
                STANDARD.encode(snapshot::encode(&skep_state().await?.state))
            ));
        }
        Order::Release => holds::release().await?,
        Order::SaveFiles => files::save(folder, &files::backup_of(folder)).await?,
        Order::RemoveSavedFiles => files::remove(&files::backup_of(folder))?,
        Order::Wake => wake(folder).await?,
        Order::EndPassing => crate::forwarding::clear().await?,
        Order::Import(commands) => {
            for command in commands {
                post_slowly("/skep/import", STANDARD.decode(command)?.into()).await?;
            }
        }
        Order::ForceNewCluster { address } => {
            let own = addresses(folder, address)?;
            let request = json!({
                "ListenAddr": own.listen, "AdvertiseAddr": own.advertise, "DataPathAddr": own.data_path, "ForceNewCluster": true,
            });
            Api(&of_engine(None)).post("/swarm/init", &request, None).await?;
        }
        Order::LeaveDocker => leave_docker(folder).await?,
        Order::Found {
            state,
            node_id,
            address,
        } => {
            let backup = Backup {
                made_at: Clock::default().now(),
                node_id,
                state: snapshot::decode(&STANDARD.decode(state)?)?,
            };
            hand_over(&backup, addresses(&saved(folder), address)?).await?;
        }
        Order::Join {
            token,
            manager,
            address,
        } => {
            let own = addresses(&saved(folder), address)?;
            let request = json!({
                "ListenAddr": own.listen, "AdvertiseAddr": own.advertise, "DataPathAddr": own.data_path,
                "RemoteAddrs": [manager], "JoinToken": token,
            });
            post_slowly("/swarm/join", serde_json::to_vec(&request)?.into()).await?;
        }
        Order::CheckReturn => check_return(folder)?,
        Order::ReturnToDocker => return_to_docker(folder).await?,
    }
    Ok(Value::Null)
}

async fn ask(to: Swarm, method: Method, path: &str, body: Option<Value>) -> anyhow::Result<Value> {
    let (socket, body) = (of_engine(None), body.unwrap_or_default());
    match (to, method) {
        (Swarm::Docker, Method::Get) => return Api(&socket).get(path).await,
        (Swarm::Skep, Method::Get) => return progress::get(path).await,
        (Swarm::Docker, Method::Post) => Api(&socket).post(path, &body, None).await?,
        (Swarm::Skep, Method::Post) => drop(post_slowly(path, body.to_string().into()).await?),
    }
    Ok(Value::Null)
}

async fn look(folder: &Path) -> anyhow::Result<Facts> {
    let swarm = if is_in_docker_swarm(folder) {
        Swarm::Docker
    } else {
        Swarm::Skep
    };
    let info = ask(swarm, Method::Get, "/info", None).await?;
    let info = &info["Swarm"];
    let state = text(&info["LocalNodeState"]);
    let containers = ask(Swarm::Docker, Method::Get, "/containers/json", None).await?;
    let services = list(&containers)
        .iter()
        .filter_map(|container| container["Labels"][label::SERVICE_ID].as_str());
    Ok(Facts {
        swarm: (swarm == Swarm::Docker || state != "inactive").then_some(swarm),
        trouble: match state.as_str() {
            "active" => String::new(),
            _ => format!("{state} {}", info["Error"].as_str().unwrap_or_default())
                .trim()
                .to_string(),
        },
        node_id: info["NodeID"].as_str().unwrap_or_default().to_string(),
        is_manager: info["ControlAvailable"] == true,
        has_manager_certificate: swarm == Swarm::Docker && has_manager_certificate(folder)?,
        running: services.map(String::from).collect(),
    })
}

/// The certificate's organizational unit names the role (swarmkit ca/config.go).
fn has_manager_certificate(folder: &Path) -> anyhow::Result<bool> {
    let path = folder.join("certificates/swarm-node.crt");
    let what = || format!("read {}", path.display());
    let der = CertificateDer::from_pem_file(&path).with_context(what)?;
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).with_context(what)?;
    let mut units = certificate.subject().iter_organizational_unit();
    Ok(units.any(|unit| unit.as_str() == Ok("swarm-manager")))
}

async fn check(folder: &Path, address: IpAddr) -> anyhow::Result<()> {
    ensure!(
        !saved(folder).exists(),
        "{} is left from an earlier move: delete it, or move it elsewhere",
        saved(folder).display()
    );
    let data_path = addresses(folder, address)?.data_path.parse().unwrap_or(address);
    ensure!(
        is_here(data_path, &interfaces()?),
        "no interface has the node's address {data_path}. Hosts behind NAT cannot move host by host"
    );
    switch::check().await
}

/// The addresses with which the host had joined Docker Swarm. `seen` is its address as the old managers saw it.
fn addresses(folder: &Path, seen: IpAddr) -> anyhow::Result<AddressOptions> {
    let path = folder.join("docker-state.json");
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
    let file = File::create(LOCK).with_context(|| format!("create {LOCK}"))?;
    file.lock().with_context(|| format!("lock {LOCK}"))?;
    Ok(file)
}

/// An interrupted command may have left Docker stopped, or its socket half moved.
async fn wake(folder: &Path) -> anyhow::Result<()> {
    let _lock = lock()?;
    systemctl(&["start", "skep.service"]).await?;
    start_docker().await?;
    if look(folder).await.is_ok_and(|facts| facts.swarm.is_some()) || is_in_docker_swarm(folder) {
        return Ok(());
    }
    match is_taken() {
        true => switch::take().await,
        false => switch::release().await,
    }
}

async fn leave_docker(folder: &Path) -> anyhow::Result<()> {
    let _lock = lock()?;
    if is_in_docker_swarm(folder) {
        stop_docker().await?;
        rename(folder, &saved(folder))?;
    }
    switch::take().await?;
    start_plain_containers().await?;
    agent_info().await.map(drop)
}

fn check_return(folder: &Path) -> anyhow::Result<()> {
    ensure!(
        is_in_docker_swarm(folder) || is_in_docker_swarm(&saved(folder)),
        "there is no way back: {} is missing",
        saved(folder).display()
    );
    Ok(())
}

/// The host must have left Skep's swarm.
async fn return_to_docker(folder: &Path) -> anyhow::Result<()> {
    let _lock = lock()?;
    if is_in_docker_swarm(folder) {
        return start_plain_containers().await;
    }
    check_return(folder)?;
    give_folder_back(folder, false).await?;
    start_plain_containers().await
}
