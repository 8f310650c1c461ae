//! Connects the DNS server to network policy. When an allowed name is resolved, allows its addresses in the
//! data plane. Also reports resolved and denied names to `skep flows`.

use std::error::Error;
use std::net::IpAddr;

use parking_lot::Mutex;
use skep_dns::{Observer, ResolvedName};
use skep_ebpf_loader::{Datapath, DatapathError, ResolvedAddresses};
use tokio::sync::broadcast;

use crate::policy::core::dns_event::DnsEvent;

/// How many events are queued for `skep flows`. When the queue is full, the oldest events are lost.
const EVENT_QUEUE_SIZE: usize = 256;

#[derive(Debug)]
pub struct DnsObserver {
    addresses: Mutex<ResolvedAddresses>,
    events: broadcast::Sender<DnsEvent>,
}

impl DnsObserver {
    pub fn new(addresses: ResolvedAddresses) -> Self {
        Self {
            addresses: Mutex::new(addresses),
            events: broadcast::Sender::new(EVENT_QUEUE_SIZE),
        }
    }

    pub fn subscribe(&self) -> broadcast::Receiver<DnsEvent> {
        self.events.subscribe()
    }

    fn admit(&self, resolved: &ResolvedName<'_>) -> Result<(), DatapathError> {
        for pattern in resolved.patterns {
            let now = Datapath::now()?;
            let mut addresses = self.addresses.lock();
            for (address, ttl_s) in resolved.addresses {
                addresses.admit(resolved.service, *pattern, *address, *ttl_s, now)?;
            }
        }
        Ok(())
    }

    fn publish(&self, event: impl FnOnce() -> DnsEvent) {
        if self.events.receiver_count() > 0 {
            // A send fails only if the last reader was just dropped.
            drop(self.events.send(event()));
        }
    }
}

impl Observer for DnsObserver {
    fn on_resolved(&self, resolved: &ResolvedName<'_>) -> Result<(), Box<dyn Error>> {
        self.admit(resolved)?;
        self.publish(|| DnsEvent::Resolved {
            name: resolved.name.to_ascii_lowercase(),
            addresses: resolved.addresses.iter().map(|(address, _)| *address).collect(),
        });
        Ok(())
    }

    fn on_denied(&self, client: IpAddr, name: &str) {
        self.publish(|| DnsEvent::Denied {
            client,
            name: name.to_ascii_lowercase(),
        });
    }
}
