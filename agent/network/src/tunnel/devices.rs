//! Creates and removes WireGuard devices. They are kernel devices if the kernel has WireGuard. Otherwise one `skep tunnel` process serves each device. A process that stays unresponsive is replaced.
//!
//! Both kinds of device are in an otherwise empty namespace. Their encrypted packets leave through the node's namespace.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use skep_common::FileError;
use skep_host::logging;
use skep_wireguard::device::{Change, Seen};
use skep_wireguard::{control, kernel, tun};
use tokio::process::Command;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::io::links::{LinkError, Links};
use crate::io::namespace::Namespace;

/// The timeout for creating a device. It covers two waits: until the device's name is free, and until the device first responds.
const START: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_millis(20);
/// A `skep tunnel` process that does not respond for this long is replaced.
const SILENCE: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub enum TunnelError {
    #[error("make a TUN device: {0}")]
    Tun(#[source] std::io::Error),
    #[error("start skep tunnel: {0}")]
    Start(#[source] std::io::Error),
    #[error("ask skep tunnel: {0}")]
    Ask(#[source] std::io::Error),
    #[error("the kernel's WireGuard: {0}")]
    Kernel(#[source] std::io::Error),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Link(#[from] LinkError),
}

/// The namespace, directory and node address that the WireGuard devices use.
pub struct Site {
    pub namespace: Arc<Namespace>,
    /// The directory for the control sockets of `skep tunnel` processes.
    pub run_dir: PathBuf,
    /// This node's address for packets between nodes.
    pub address: IpAddr,
}

pub struct Devices {
    /// The rtnetlink connection to the namespace of the WireGuard devices.
    inside: Links,
    way: Way,
}

enum Way {
    Kernel {
        /// The rtnetlink connection to the node's own namespace.
        node: Links,
    },
    Processes {
        /// The time of the last response from any `skep tunnel` process.
        heard: Instant,
        died: Arc<Notify>,
    },
}

impl Devices {
    /// # Errors
    /// When the namespace cannot be entered, or the check for the kernel's WireGuard fails.
    pub fn open(site: &Site) -> Result<Self, TunnelError> {
        let (inside, in_kernel) = site.namespace.run(|| (Links::open(), kernel::is_there()))?;
        let way = if in_kernel.map_err(TunnelError::Kernel)? {
            Way::Kernel { node: Links::open()? }
        } else {
            Way::Processes {
                heard: Instant::now(),
                died: Arc::default(),
            }
        };
        let name = match way {
            Way::Kernel { .. } => "the kernel",
            Way::Processes { .. } => "user space",
        };
        tracing::info!("encrypted networks have their WireGuard in {name}");
        Ok(Self { inside: inside?, way })
    }

    pub fn links(&self) -> &Links {
        &self.inside
    }

    /// Waits until a `skep tunnel` process exits. Never returns if the devices are in the kernel.
    pub async fn ended(&self) {
        match &self.way {
            Way::Kernel { .. } => std::future::pending().await,
            Way::Processes { died, .. } => died.notified().await,
        }
    }

    /// Returns the state of the WireGuard device in this slot, or `None` if there is no device.
    ///
    /// # Errors
    /// When the device does not respond.
    pub async fn get(&mut self, site: &Site, slot: u32) -> Result<Option<Seen>, TunnelError> {
        match &mut self.way {
            Way::Kernel { .. } => match site.namespace.run(|| kernel::get(&name(slot)))? {
                Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(None),
                seen => seen.map(Some).map_err(TunnelError::Kernel),
            },
            Way::Processes { heard, .. } => match control::get(&socket(&site.run_dir, slot)).await {
                Ok(seen) => {
                    *heard = Instant::now();
                    Ok(Some(seen))
                }
                Err(error) if is_gone(&error) || heard.elapsed() > SILENCE => Ok(None),
                Err(error) => Err(TunnelError::Ask(error)),
            },
        }
    }

    /// # Errors
    /// When the device cannot be reached, or refuses the change.
    pub async fn set(&self, site: &Site, slot: u32, change: &Change) -> Result<(), TunnelError> {
        match &self.way {
            Way::Kernel { .. } => {
                let told = site.namespace.run(|| kernel::set(&name(slot), change))?;
                told.map_err(TunnelError::Kernel)
            }
            Way::Processes { .. } => {
                let told = control::set(&socket(&site.run_dir, slot), change).await;
                told.map_err(TunnelError::Ask)
            }
        }
    }

    /// Creates the WireGuard device for a slot. Any old process that served this slot is stopped first.
    ///
    /// # Errors
    /// When the kernel refuses, or the process does not start.
    pub async fn make(&mut self, site: &Site, slot: u32) -> Result<Seen, TunnelError> {
        end(&site.run_dir, slot).await?;
        let deadline = Instant::now() + START;
        match &mut self.way {
            Way::Kernel { node } => {
                while let Err(error) = node.make_wireguard(&name(slot), &site.namespace).await {
                    wait_for_name(error, LinkError::is_taken, deadline).await?;
                }
                let seen = site.namespace.run(|| kernel::get(&name(slot)))?;
                seen.map_err(TunnelError::Kernel)
            }
            Way::Processes { heard, died } => {
                let seen = start(site, slot, deadline, died.clone()).await?;
                *heard = Instant::now();
                Ok(seen)
            }
        }
    }

    /// Removes the WireGuard device in this slot, if there is one.
    ///
    /// # Errors
    /// When the device cannot be removed.
    pub async fn end(&self, site: &Site, slot: u32) -> Result<(), TunnelError> {
        match &self.way {
            Way::Kernel { .. } => Ok(self.inside.remove(&name(slot)).await?),
            Way::Processes { .. } => end(&site.run_dir, slot).await,
        }
    }
}

/// Waits briefly if `error` says that the old device's name is still taken. Returns `error` otherwise, or after the deadline.
async fn wait_for_name<E>(error: E, is_taken: impl Fn(&E) -> bool, deadline: Instant) -> Result<(), E> {
    if !is_taken(&error) || Instant::now() > deadline {
        return Err(error);
    }
    sleep(LOOK).await;
    Ok(())
}

async fn start(site: &Site, slot: u32, deadline: Instant, died: Arc<Notify>) -> Result<Seen, TunnelError> {
    let (name, socket) = (name(slot), socket(&site.run_dir, slot));
    let device = loop {
        match site.namespace.run(|| tun::make(&name))? {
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
        .args(["--address", &site.address.to_string()])
        .arg("--control")
        .arg(&socket)
        .envs(logging::variable())
        .stdin(Stdio::from(device))
        .stdout(Stdio::null())
        .process_group(0);
    let mut child = command.spawn().map_err(TunnelError::Start)?;
    // `command` is dropped because it holds the TUN device open. The device must disappear when the child process exits.
    drop(command);
    tokio::spawn(async move {
        let ended = child.wait().await;
        tracing::warn!(?ended, "skep tunnel has ended");
        died.notify_one();
    });
    loop {
        match control::get(&socket).await {
            Ok(seen) => return Ok(seen),
            Err(error) if Instant::now() > deadline => return Err(TunnelError::Ask(error)),
            Err(_) => sleep(LOOK).await,
        }
    }
}

/// Whether the error says that nobody listens on the socket.
fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused)
}

fn socket(run_dir: &Path, slot: u32) -> PathBuf {
    run_dir.join(format!("tunnel-{slot}.sock"))
}

pub fn name(slot: u32) -> String {
    format!("skep-wg{slot}")
}

/// Stops the `skep tunnel` process of this slot, if there is one.
async fn end(run_dir: &Path, slot: u32) -> Result<(), TunnelError> {
    control::end(&socket(run_dir, slot))
        .await
        .map_err(TunnelError::Ask)
}

/// Stops all `skep tunnel` processes when the node leaves its swarm or gets a new namespace. Kernel devices vanish with the namespace.
///
/// # Errors
/// When a process cannot be stopped.
pub async fn end_all(run_dir: &Path) -> Result<(), TunnelError> {
    end(run_dir, 0).await?;
    end(run_dir, 1).await
}
