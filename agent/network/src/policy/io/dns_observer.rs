//! Connects the DNS server to network policy. When an allowed name is resolved, allows its addresses in the
//! data plane. Also reports resolved and denied names to `skep flows` and its history.

use std::error::Error;

use parking_lot::Mutex;
use skep_dns::{Observer, ResolvedName};
use skep_ebpf_loader::{Datapath, DatapathError, ResolvedAddresses};
use tokio::sync::broadcast;

use crate::policy::core::dns_event::DnsEvent;
use crate::policy::core::name_patterns::patterns_of;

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

    /// Records the name for later rules, so that replacing `internet` or a wildcard with the name itself
    /// disturbs no traffic.
    fn remember(&self, resolved: &ResolvedName<'_>) -> Result<(), DatapathError> {
        // The container has no egress rules, or could have forged the response.
        if resolved.service == 0 {
            return Ok(());
        }
        let patterns = patterns_of(resolved.name);
        let now = Datapath::now()?;
        let mut addresses = self.addresses.lock();
        for (address, ttl_s) in resolved.addresses {
            addresses.remember(resolved.service, &patterns, *address, *ttl_s, now)?;
        }
        Ok(())
    }
}

impl Observer for DnsObserver {
    fn on_resolved(&self, resolved: &ResolvedName<'_>) -> Result<(), Box<dyn Error>> {
        self.admit(resolved)?;
        Ok(self.remember(resolved)?)
    }

    fn on_answered(&self, query: &dyn Fn() -> DnsEvent) {
        if self.events.receiver_count() > 0 {
            // A send fails only if the last reader was just dropped.
            drop(self.events.send(query()));
        }
    }
}
