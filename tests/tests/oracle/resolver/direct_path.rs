//! Repeats Skep's half of the comparison on a swarm with direct paths on. Forwarded queries never cross the
//! overlay, so a task also queries an unbound in a task on the other node.

use std::net::Ipv4Addr;

use anyhow::{Context, Result, bail};
use skep_tests::network::OUTSIDE_ADDRESS;
use skep_tests::switch_rules::SwitchRules;
use skep_tests::{Cluster, swarm, until};

use super::queries::{address_query, generate};
use super::{EMBEDDED_RESOLVER, QUERIES, Resolver, Resolvers, SEED, UNBOUND, sandbox_key, start_unbound};
use crate::SETTLE_TIMEOUT;
use crate::random::Random;

const MAX_RUNS: usize = 10;

/// The service `near` must run on the first node, and `far` on the second, with the address `far_address`.
pub fn compare_on_direct_path(cluster: &Cluster, far_address: &str) -> Result<()> {
    let task = |service: &str| -> Result<String> {
        let task = swarm::containers(cluster, service)?.pop();
        Ok(task.with_context(|| format!("{service} has no task"))?.id)
    };
    let (near, far) = (task("near")?, task("far")?);
    let (first, second) = (cluster.node(1), cluster.node(2));

    let forwarded = Resolvers {
        task: Resolver::in_container(first, &near, EMBEDDED_RESOLVER)?,
        direct: Resolver {
            namespace: cluster.client.space().netns(),
            address: OUTSIDE_ADDRESS,
        },
    };
    let _outside = start_unbound(cluster, &forwarded)?;
    compare_queries(&forwarded).context("through the node's resolver")?;

    let address: Ipv4Addr = far_address.parse()?;
    let across = Resolvers {
        task: Resolver::in_container(first, &near, address)?,
        direct: Resolver::in_container(second, &far, address)?,
    };
    let directory = cluster.logs().join("unbound-in-task");
    std::fs::create_dir_all(&directory)?;
    let directory = directory.display().to_string();
    let namespace = format!("--net={}", sandbox_key(second, &far)?);
    let _inside = second.start_program(&[
        "nsenter",
        &namespace,
        "sh",
        "-c",
        UNBOUND,
        "sh",
        &directory,
        far_address,
    ])?;
    let ready = address_query(0, "www.signed.example");
    until("a response of the task's unbound", SETTLE_TIMEOUT, || {
        across.direct.exchange(&ready).map(Some)
    })?;

    // The switch sees the port 53 only in packets without VXLAN.
    let rules = ["udp dport 53", "udp sport 53", "tcp dport 53", "tcp sport 53"]
        .map(|port| format!("ip saddr != 192.168.50.0/24 ip daddr != 192.168.50.0/24 {port} counter"));
    let switch = SwitchRules::add(cluster, &rules.each_ref().map(String::as_str))?;
    // The first queries open the path. Only a run in which most queries go direct counts.
    let mut counts = vec![0; rules.len()];
    for _ in 0..MAX_RUNS {
        compare_queries(&across).context("to a task on the other node")?;
        let before = std::mem::replace(&mut counts, switch.counts()?);
        let new = Vec::from_iter(counts.iter().zip(before).map(|(now, before)| now - before));
        if new.iter().all(|count| *count > 0) && new[0] + new[2] > u64::from(QUERIES / 2) {
            return Ok(());
        }
    }
    bail!("too few queries took the direct path: {counts:?} packets")
}

fn compare_queries(resolvers: &Resolvers) -> Result<()> {
    let mut random = Random::new(SEED);
    for id in 0..QUERIES {
        let query = generate(id, &mut random);
        let response = resolvers.agreed_response(&query, usize::MAX);
        response.with_context(|| format!("query {id}: {query:02x?}"))?;
    }
    Ok(())
}
