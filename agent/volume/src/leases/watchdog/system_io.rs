//! The watchdog's clock, socket and Docker Engine.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow};
use nix::time::{ClockId, clock_gettime};
use skep_docker::engine::Engine;
use skep_docker::engine::backup_support::service_id;
use tokio::net::UdpSocket;

use crate::freezer;
use crate::leases::core::message::PORT;
use crate::leases::watchdog_files::LeaseConfig;

pub trait Host {
    /// Reads a clock that keeps counting while the machine is suspended.
    fn now(&self) -> anyhow::Result<Duration>;
    /// Sends a packet to a witness. A send error is treated as packet loss.
    fn send(&self, packet: &[u8], witness: IpAddr);
    /// Receives a packet and returns its length. This method must be cancel safe.
    async fn receive(&self, packet: &mut [u8]) -> io::Result<usize>;
    async fn find_freezer_files(&self, lease: &LeaseConfig) -> anyhow::Result<Vec<PathBuf>>;
}

pub struct System {
    engine: Engine,
    socket: UdpSocket,
    is_ipv6: bool,
}

impl System {
    pub async fn new(engine_socket: PathBuf) -> anyhow::Result<System> {
        let socket = match UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await {
            Ok(socket) => socket,
            Err(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))
                .await
                .context("open a UDP socket")?,
        };
        Ok(System {
            engine: Engine::new(engine_socket),
            is_ipv6: socket.local_addr()?.is_ipv6(),
            socket,
        })
    }
}

impl Host for System {
    fn now(&self) -> anyhow::Result<Duration> {
        Ok(clock_gettime(ClockId::CLOCK_BOOTTIME)
            .context("read the clock")?
            .into())
    }

    fn send(&self, packet: &[u8], witness: IpAddr) {
        let address = match witness {
            IpAddr::V4(address) if self.is_ipv6 => address.to_ipv6_mapped().into(),
            address => address,
        };
        drop(self.socket.try_send_to(packet, (address, PORT).into()));
    }

    async fn receive(&self, packet: &mut [u8]) -> io::Result<usize> {
        Ok(self.socket.recv_from(packet).await?.0)
    }

    async fn find_freezer_files(&self, lease: &LeaseConfig) -> anyhow::Result<Vec<PathBuf>> {
        self.engine.negotiate().await?;
        let mut containers = self.engine.writers(lease.dirs.clone()).await?;
        containers.retain(|container| service_id(container).is_some());
        freezer::freezer_files_of(&containers).map_err(|error| anyhow!(error.text))
    }
}
