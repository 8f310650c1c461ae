//! Connects the DNS server to network policy. When an allowed name is resolved, allows its addresses in the
//! data plane. Also reports resolved and denied names to `skep flows` and its history.

use std::error::Error;
use std::net::IpAddr;

use parking_lot::Mutex;
use skep_dns::{Observer, ResolvedName};
use skep_ebpf_loader::{Datapath, DatapathError, Policy, ResolvedAddresses, WorkloadFlags};
use tokio::sync::broadcast;

use crate::policy::core::dns_event::DnsEvent;
use crate::policy::core::earlier_answers::EarlierAnswers;
use crate::policy::core::name_patterns::patterns_of;

/// How many events are queued for `skep flows`. When the queue is full, the oldest events are lost.
const EVENT_QUEUE_SIZE: usize = 256;

#[derive(Debug)]
pub struct DnsObserver {
    addresses: Mutex<ResolvedAddresses>,
    earlier: Mutex<EarlierAnswers>,
    events: broadcast::Sender<DnsEvent>,
}

impl DnsObserver {
    pub fn new(addresses: ResolvedAddresses) -> Self {
        Self {
            addresses: Mutex::new(addresses),
            earlier: Mutex::default(),
            events: broadcast::Sender::new(EVENT_QUEUE_SIZE),
        }
    }

    pub fn subscribe(&self) -> broadcast::Receiver<DnsEvent> {
        self.events.subscribe()
    }

    /// Passes the earlier answers of the services that get egress rules to the data plane. Call it before
    /// `policy` takes effect, so that no allowed connection is refused in between.
    pub fn prepare_for(&self, policy: &Policy) -> Result<(), DatapathError> {
        let workloads = policy.workloads.values();
        let with_rules = workloads.filter(|workload| workload.has(WorkloadFlags::EGRESS_RULES));
        let services = with_rules.map(|workload| workload.service).collect();
        let earlier = self.earlier.lock().set_services_with_rules(services);
        for (service, answers) in earlier {
            for answer in answers {
                // The TTLs may have passed long ago, so the addresses get the minimum lifetime.
                let addresses = answer.addresses.iter().map(|address| (*address, 0));
                self.write_patterns(service, &answer.name, addresses)?;
            }
        }
        Ok(())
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

    /// Records the name for later rules, so that a first label disturbs no traffic that it allows. The same
    /// holds for replacing `internet` or a wildcard with the name itself.
    fn remember(&self, resolved: &ResolvedName<'_>) -> Result<(), DatapathError> {
        // Without a service, the container could have forged the response.
        if resolved.service == 0 || resolved.addresses.is_empty() {
            return Ok(());
        }
        let addresses = resolved.addresses.iter().copied();
        let mut earlier = self.earlier.lock();
        if !earlier.has_rules(resolved.service) {
            earlier.add(
                resolved.service,
                resolved.name,
                addresses.map(|(address, _)| address),
            );
            return Ok(());
        }
        drop(earlier);
        self.write_patterns(resolved.service, resolved.name, addresses)
    }

    /// Stores all patterns that match `name` with each address. An address comes with its TTL in seconds.
    fn write_patterns(
        &self,
        service: u64,
        name: &str,
        addresses: impl Iterator<Item = (IpAddr, u32)>,
    ) -> Result<(), DatapathError> {
        let patterns = patterns_of(name);
        let now = Datapath::now()?;
        let mut map = self.addresses.lock();
        for (address, ttl_s) in addresses {
            map.remember(service, &patterns, address, ttl_s, now)?;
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
