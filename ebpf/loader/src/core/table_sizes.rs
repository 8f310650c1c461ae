//! Sizes the flow tables so that they use a share of the node's memory, within a minimum and a maximum number
//! of flows. Also sizes the LRU maps and the buffer for `skep flows` by the number of CPUs.

use skep_ebpf_common::map_spec::Capacity;

/// The kernel memory per slot of the table of established flows, in bytes. It includes a share of the
/// other flow tables. For 131,072 flows, that is 28 to 31 MB (`memlock`), depending on the kernel. 10 MB are
/// preallocated. The test `memory_per_flow_matches_estimate` checks this on the running kernel.
pub const BYTES_PER_FLOW: u64 = 237;
/// The table size on the smallest nodes.
pub const MIN_FLOWS: u32 = 131_072;
/// The table size on the largest nodes, unless the user asks for more. Much of the tables' memory is in use
/// even while they are empty.
const MAX_DEFAULT_FLOWS: u32 = 1 << 19;
/// The largest table size that the user may ask for.
pub const MAX_FLOWS: u32 = 1 << 23;
/// The flow tables may use about 1/400 (0.25 %) of the node's memory.
const MEMORY_DIVISOR: u64 = 400;
/// A map grows once, by this factor, because each growth loads the programs again.
const GROWTH_FACTOR: u32 = 16;

/// The default size of the table of established flows on a node with this many bytes of memory. It is the
/// nearest power of two, because the kernel rounds the number of hash buckets up to one.
pub fn max_flows(memory: u64) -> u32 {
    let fitting = u32::try_from(memory / MEMORY_DIVISOR / BYTES_PER_FLOW).unwrap_or(u32::MAX);
    1 << (fitting.clamp(MIN_FLOWS, MAX_DEFAULT_FLOWS) / 2 * 3).ilog2()
}

/// The initial size of a map on a node with this many established flows and CPUs.
pub fn max_entries(capacity: Capacity, max_flows: u32, processors: usize) -> u32 {
    match capacity {
        Capacity::Fixed(entries) => entries,
        Capacity::Growing(entries) => entries / GROWTH_FACTOR,
        Capacity::Lru(entries) => lru_entries(entries, processors),
        Capacity::Flows => max_flows,
        Capacity::Routes => max_routes(max_flows),
        Capacity::Waiting => waiting_flows(max_flows),
        Capacity::FinishedTcp => lru_entries(finished_flows(max_flows), processors),
        Capacity::FinishedOther => lru_entries(finished_flows(max_flows / 2), processors),
        Capacity::Samples => sample_buffer_size(processors),
    }
}

/// The size of an LRU map that needs `entries`. Each CPU reserves up to 128 free entries (`LOCAL_FREE_TARGET`
/// in kernel/bpf/bpf_lru_list.c), and the map evicts once no others are free. The result keeps those reserves
/// within half of the map.
fn lru_entries(entries: u32, processors: usize) -> u32 {
    const ENTRIES_PER_CPU: u32 = 2 * 128;
    let processors = u32::try_from(processors).unwrap_or(u32::MAX);
    entries.max(processors.saturating_mul(ENTRIES_PER_CPU))
}

/// The size of each table of waiting flows. Only unanswered flows stay there for long, and the agent removes
/// them after 30 to 40 s. So 32,768 entries are enough for 800 such flows per second.
fn waiting_flows(max_flows: u32) -> u32 {
    (max_flows / 4).max(1)
}

/// The min size of the table of finished TCP flows to published ports. The three other tables of finished
/// flows are half as large.
pub fn finished_flows(max_flows: u32) -> u32 {
    (max_flows / 8).max(1024)
}

/// The size of the table of flow routes. A route locates a flow that is not on the node that its hash
/// selects. Such a flow has up to five routes, on different nodes. Yet twice `max_flows` is enough for each
/// node: most flows need routes only after a service has grown a lot, and the routes are then spread over
/// many nodes.
fn max_routes(max_flows: u32) -> u32 {
    max_flows.saturating_mul(2)
}

/// The size of the ring buffer for `skep flows`, in bytes. It has space for the samples of about 100,000
/// packets per second on each CPU. After each read by user space, the programs also report a burst of packets
/// without sampling (`ebpf/programs/src/flow_sampler.rs`). The buffer has space for that burst too.
fn sample_buffer_size(processors: usize) -> u32 {
    const BYTES_PER_CPU: u32 = 1 << 14;
    let all = u32::try_from(processors)
        .unwrap_or(u32::MAX)
        .saturating_mul(BYTES_PER_CPU);
    all.clamp(1 << 16, 1 << 20).next_power_of_two()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_follow_memory() {
        let sizes = [0, 8, 15, 16, 24, 30, 31, 256].map(|gib: u64| max_flows(gib << 30) / MIN_FLOWS);
        assert_eq!(sizes, [1, 1, 1, 2, 2, 2, 4, 4]);
        assert_eq!(max_flows(u64::MAX), 524_288);
    }

    #[test]
    fn room_for_waiting_flows_follows_the_max_number_of_flows() {
        let sizes = [MIN_FLOWS, 400_000, MAX_FLOWS].map(|flows| max_entries(Capacity::Waiting, flows, 1));
        assert_eq!(sizes, [32_768, 100_000, 2_097_152]);
    }

    #[test]
    fn lru_maps_grow_with_many_cpus() {
        for (capacity, small) in [
            (Capacity::Lru(2048), 2048),
            (Capacity::FinishedTcp, 16_384),
            (Capacity::FinishedOther, 8192),
        ] {
            let sizes = [1, 8, 128].map(|processors| max_entries(capacity, MIN_FLOWS, processors));
            assert_eq!(sizes, [small, small, 32_768], "{capacity:?}");
        }
    }

    #[test]
    fn sample_buffer_is_page_aligned_on_any_kernel() {
        let sizes = [0, 1, 4, 12, 1000, usize::MAX].map(sample_buffer_size);
        assert_eq!(sizes, [1 << 16, 1 << 16, 1 << 16, 1 << 18, 1 << 20, 1 << 20]);
    }
}
