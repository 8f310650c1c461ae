//! Creates and removes WireGuard devices. They are kernel devices if the kernel has WireGuard. Otherwise one
//! `skep tunnel` process serves each device. A process is replaced if it stays unresponsive, or if it
//! is bound to an address that the node had before.
//!
//! Both kinds of device are in an otherwise empty namespace. Their encrypted packets leave through the node's
//! namespace.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use skep_common::FileError;
use skep_docker::core::autostart::TIMED_OUT;
use skep_process::logging;
use skep_wireguard::device::{Change, DeviceStatus};
use skep_wireguard::{control_socket, kernel, tun};
use tokio::process::Command;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::io::namespace::Namespace;
use crate::links::io::netlink::{LinkError, Links};

/// The timeout for creating a device. It covers two waits: until the device's name is free, and until the
/// device first responds. A starved node needs many seconds to start a process.
const START_TIMEOUT: Duration = UNRESPONSIVE_TIMEOUT;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A `skep tunnel` process that does not respond for this long is replaced.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub enum TunnelError {
    #[error("create a TUN device: {0}")]
    Tun(#[source] io::Error),
    #[error("start skep tunnel: {0}")]
    Start(#[source] io::Error),
    #[error("the start of skep tunnel {TIMED_OUT}: {0}")]
    StartTimedOut(#[source] io::Error),
    #[error("query skep tunnel: {0}")]
    Control(#[source] io::Error),
    #[error("the kernel's WireGuard: {0}")]
    Kernel(#[source] io::Error),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Link(#[from] LinkError),
}

/// The namespace, directory and node address that the WireGuard devices use.
#[derive(Clone)]
pub struct DeviceContext {
    pub namespace: Arc<Namespace>,
    /// The directory for the control sockets of `skep tunnel` processes.
    pub run_dir: PathBuf,
    /// This node's address for packets between nodes.
    pub address: IpAddr,
}

pub struct Devices {
    context: DeviceContext,
    /// The rtnetlink connection to the namespace of the WireGuard devices.
    inside: Links,
    backend: Backend,
}

enum Backend {
    Kernel {
        /// The rtnetlink connection to the node's own namespace.
        node: Links,
    },
    Userspace {
        last_responses: LastResponses,
        /// The slots whose process is known to have the node's address. An earlier agent may have started it.
        checked_slots: BTreeSet<u32>,
        died: Arc<Notify>,
    },
}

/// When each slot's `skep tunnel` process last responded.
struct LastResponses([Instant; 2]);

impl LastResponses {
    fn new() -> Self {
        Self([Instant::now(); 2])
    }

    fn record(&mut self, slot: u32) {
        self.0[(slot & 1) as usize] = Instant::now();
    }

    fn is_overdue(&self, slot: u32) -> bool {
        self.0[(slot & 1) as usize].elapsed() > UNRESPONSIVE_TIMEOUT
    }
}

impl Devices {
    /// # Errors
    /// When the namespace cannot be entered, or the check for the kernel's WireGuard fails.
    pub fn open(context: &DeviceContext) -> Result<Self, TunnelError> {
        let (inside, in_kernel) = context
            .namespace
            .run(|| (Links::open(), kernel::is_supported()))?;
        let backend = if in_kernel.map_err(TunnelError::Kernel)? {
            Backend::Kernel { node: Links::open()? }
        } else {
            Backend::Userspace {
                last_responses: LastResponses::new(),
                checked_slots: BTreeSet::new(),
                died: Arc::default(),
            }
        };
        let name = match backend {
            Backend::Kernel { .. } => "the kernel",
            Backend::Userspace { .. } => "user space",
        };
        tracing::info!("encrypted networks have their WireGuard in {name}");
        Ok(Self {
            context: context.clone(),
            inside: inside?,
            backend,
        })
    }

    pub fn links(&self) -> &Links {
        &self.inside
    }

    /// Waits until a `skep tunnel` process exits. Never returns if the devices are in the kernel.
    pub async fn wait_for_exit(&self) {
        match &self.backend {
            Backend::Kernel { .. } => std::future::pending().await,
            Backend::Userspace { died, .. } => died.notified().await,
        }
    }

    /// Returns the state of the WireGuard device in this slot, or `None` if there is no usable device.
    ///
    /// # Errors
    /// When the device does not respond.
    pub async fn get(&mut self, slot: u32) -> Result<Option<DeviceStatus>, TunnelError> {
        match &mut self.backend {
            Backend::Kernel { .. } => match self.context.namespace.run(|| kernel::get(&device_name(slot)))? {
                Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(None),
                status => status.map(Some).map_err(TunnelError::Kernel),
            },
            Backend::Userspace {
                last_responses,
                checked_slots,
                ..
            } => {
                let socket = socket_path(&self.context.run_dir, slot);
                match control_socket::get(&socket).await {
                    Ok(status) => {
                        last_responses.record(slot);
                        if !checked_slots.contains(&slot)
                            && !is_bound_to(&socket, self.context.address).await?
                        {
                            return Ok(None);
                        }
                        checked_slots.insert(slot);
                        Ok(Some(status))
                    }
                    Err(error) if is_gone(&error) || last_responses.is_overdue(slot) => Ok(None),
                    Err(error) => Err(TunnelError::Control(error)),
                }
            }
        }
    }

    /// # Errors
    /// When the device cannot be reached, or refuses the change.
    pub async fn set(&self, slot: u32, change: &Change) -> Result<(), TunnelError> {
        match &self.backend {
            Backend::Kernel { .. } => {
                let result = self
                    .context
                    .namespace
                    .run(|| kernel::set(&device_name(slot), change))?;
                result.map_err(TunnelError::Kernel)
            }
            Backend::Userspace { .. } => {
                let result = control_socket::set(&socket_path(&self.context.run_dir, slot), change).await;
                result.map_err(TunnelError::Control)
            }
        }
    }

    /// Creates the WireGuard device for a slot. Any old process that served this slot is stopped first.
    ///
    /// # Errors
    /// When the kernel refuses, or the process does not start.
    pub async fn create(&mut self, slot: u32) -> Result<DeviceStatus, TunnelError> {
        stop_process(&self.context.run_dir, slot).await?;
        let deadline = Instant::now() + START_TIMEOUT;
        match &mut self.backend {
            Backend::Kernel { node } => {
                while let Err(error) = node
                    .create_wireguard(&device_name(slot), &self.context.namespace)
                    .await
                {
                    wait_for_name(error, LinkError::is_name_in_use, deadline).await?;
                }
                let status = self.context.namespace.run(|| kernel::get(&device_name(slot)))?;
                status.map_err(TunnelError::Kernel)
            }
            Backend::Userspace {
                last_responses, died, ..
            } => {
                let status = start_process(&self.context, slot, deadline, died.clone()).await?;
                last_responses.record(slot);
                Ok(status)
            }
        }
    }

    /// Removes the WireGuard device in this slot, if there is one.
    ///
    /// # Errors
    /// When the device cannot be removed.
    pub async fn remove(&self, slot: u32) -> Result<(), TunnelError> {
        match &self.backend {
            Backend::Kernel { .. } => Ok(self.inside.remove(&device_name(slot)).await?),
            Backend::Userspace { .. } => stop_process(&self.context.run_dir, slot).await,
        }
    }
}

/// Sleeps briefly before a retry if `error` says that the old device still has the name. Returns `error` if
/// it has another cause, or if the deadline has passed.
async fn wait_for_name<E>(error: E, is_taken: impl Fn(&E) -> bool, deadline: Instant) -> Result<(), E> {
    if !is_taken(&error) || Instant::now() > deadline {
        return Err(error);
    }
    sleep(POLL_INTERVAL).await;
    Ok(())
}

async fn start_process(
    context: &DeviceContext,
    slot: u32,
    deadline: Instant,
    died: Arc<Notify>,
) -> Result<DeviceStatus, TunnelError> {
    let name = device_name(slot);
    let socket = socket_path(&context.run_dir, slot);
    let device = loop {
        match context.namespace.run(|| tun::create(&name))? {
            Ok(device) => break device,
            Err(error) => {
                let is_taken = |error: &io::Error| error.kind() == ErrorKind::ResourceBusy;
                let waited = wait_for_name(error, is_taken, deadline).await;
                waited.map_err(TunnelError::Tun)?;
            }
        }
    };
    // `/proc/self/exe` refers to the running program, even if the program's file has been replaced.
    let mut command = Command::new("/proc/self/exe");
    command
        .arg("tunnel")
        .args(address_arguments(context.address))
        .arg("--control")
        .arg(&socket)
        .envs(logging::env_var())
        .stdin(Stdio::from(device))
        .stdout(Stdio::null())
        .process_group(0);
    let mut child = command.spawn().map_err(TunnelError::Start)?;
    // `command` is dropped because it holds the TUN device open. The device must disappear when the child
    // process exits.
    drop(command);
    tokio::spawn(async move {
        let ended = child.wait().await;
        tracing::warn!(?ended, "skep tunnel has ended");
        died.notify_one();
    });
    loop {
        match control_socket::get(&socket).await {
            Ok(status) => return Ok(status),
            Err(error) if Instant::now() > deadline => return Err(TunnelError::StartTimedOut(error)),
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

fn address_arguments(address: IpAddr) -> [String; 2] {
    ["--address".to_string(), address.to_string()]
}

/// Whether the `skep tunnel` process behind this control socket was started with `address`.
async fn is_bound_to(socket: &Path, address: IpAddr) -> Result<bool, TunnelError> {
    let arguments = control_socket::process_arguments(socket).await;
    let arguments = arguments.map_err(TunnelError::Control)?;
    Ok(arguments
        .windows(2)
        .any(|pair| *pair == address_arguments(address)))
}

/// Whether the error says that no process listens on the socket.
fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused)
}

fn socket_path(run_dir: &Path, slot: u32) -> PathBuf {
    run_dir.join(format!("tunnel-{slot}.sock"))
}

pub fn device_name(slot: u32) -> String {
    format!("skep-wg{slot}")
}

/// Stops the `skep tunnel` process of this slot, if there is one.
async fn stop_process(run_dir: &Path, slot: u32) -> Result<(), TunnelError> {
    control_socket::kill_process(&socket_path(run_dir, slot))
        .await
        .map_err(TunnelError::Control)
}

/// Stops all `skep tunnel` processes when the node leaves its swarm or gets a new namespace. Kernel devices
/// vanish with the namespace.
///
/// # Errors
/// When a process cannot be stopped.
pub async fn stop_all_processes(run_dir: &Path) -> Result<(), TunnelError> {
    stop_process(run_dir, 0).await?;
    stop_process(run_dir, 1).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn responses_of_one_process_do_not_hide_a_hung_one() {
        let mut last_responses = LastResponses::new();
        assert!(!last_responses.is_overdue(1));
        sleep(UNRESPONSIVE_TIMEOUT + POLL_INTERVAL).await;
        last_responses.record(0);
        assert!(!last_responses.is_overdue(0));
        assert!(last_responses.is_overdue(1));
    }
}
