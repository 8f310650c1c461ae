//! Tracks connections (flows) in the flow tables, and chooses the table for each flow. Also looks up the ports of IP fragments.
//! `ebpf/common/src/state.rs` defines the state changes. `ebpf/loader/src/core/room.rs` chooses the flows to evict from a full table.

use aya_ebpf::bindings::{BPF_ANY, BPF_NOEXIST};
use aya_ebpf::maps::LruHashMap;
use skep_ebpf_common::state::{HalfOpen, TCP, from_client, from_task, is_control, is_news, is_open};
use skep_ebpf_common::{
    FLOW_MESH, FLOW_VIP, FlowKey, FlowValue, FragmentKey, FragmentValue, ORIGIN_UPLINK, SEEN, SUSTAINED,
};
use skep_ebpf_programs::headers::{FORM_ERROR, FORM_FIRST_FRAGMENT, FORM_LATER_FRAGMENT};

use crate::family::Family;
use crate::flood;
use crate::maps::{
    FLOWS, FLOWS_BEFORE, FRAGMENTS, FRAGMENTS_BEFORE, HALF_OPEN, HALF_OPEN_BEFORE, HALF_OPEN_BUSY,
    HALF_OPEN_UDP, HALF_OPEN_VIP, OWN_PORTS, PRESSURE, UDP_BEFORE, VIP_BEFORE, moving,
};
use crate::work::Work;

/// What the kernel answers if a map has the key already (errno.h).
const EXISTS: i32 = -17;

/// A flow found.
pub struct Found {
    pub value: &'static mut FlowValue,
    half_open: bool,
}

#[inline(always)]
pub fn set_vip_key<A: Family>(
    work: &mut Work<A>,
    client_be: A,
    client_port_be: u16,
    vip_be: A,
    port_be: u16,
) {
    set_key(work, FLOW_VIP, client_be, client_port_be, vip_be, port_be);
}

#[inline(always)]
pub fn set_mesh_key<A: Family>(
    work: &mut Work<A>,
    client_be: A,
    client_port_be: u16,
    task_be: A,
    port_be: u16,
) {
    set_key(work, FLOW_MESH, client_be, client_port_be, task_be, port_be);
}

/// The port that the client of a flow has itself.
#[inline(always)]
pub fn client_port(value: &FlowValue, key_port_be: u16) -> u16 {
    if value.client_port_be == 0 {
        key_port_be
    } else {
        value.client_port_be
    }
}

/// The key of the packet's flow at a task that sees the client with this port.
#[inline(always)]
pub fn set_task_key<A: Family>(work: &mut Work<A>, client_port_be: u16, task_be: A) {
    let source_be = work.headers.tuple.source_be;
    let port_be = work.published.target_port_be;
    set_mesh_key(work, source_be, client_port_be, task_be, port_be);
}

#[inline(always)]
fn set_key<A: Family>(
    work: &mut Work<A>,
    kind: u8,
    client_be: A,
    client_port_be: u16,
    server_be: A,
    server_port_be: u16,
) {
    work.key = FlowKey {
        network: work.network,
        protocol: work.headers.protocol,
        kind,
        pad: 0,
        client: client_be.address(),
        server: server_be.address(),
        client_port_be,
        server_port_be,
    };
}

/// The flow of `work.key`, which is of this kind. The caller names the kind, so that the verifier follows fewer ways.
#[inline(always)]
pub fn find<A: Family>(work: &Work<A>, kind: u8) -> Option<Found> {
    let found = look_up(&work.key, kind);
    if found.is_some() || moving() == 0 || adopt(&work.key) == 0 {
        return found;
    }
    look_up(&work.key, kind)
}

#[inline(always)]
fn look_up(key: &FlowKey, kind: u8) -> Option<Found> {
    let (pointer, half_open) = match FLOWS.get_ptr_mut(key) {
        Some(pointer) => (pointer, false),
        None => match half_open(kind, key.protocol).get_ptr_mut(key) {
            Some(pointer) => (pointer, true),
            None if has_shares(kind, key.protocol) => (HALF_OPEN_BUSY.get_ptr_mut(key)?, true),
            None => return None,
        },
    };
    // SAFETY: the entry stays readable for this run even if it is removed meanwhile; fields are plain numbers.
    Some(Found {
        value: unsafe { &mut *pointer },
        half_open,
    })
}

#[inline(always)]
fn half_open(kind: u8, protocol: u8) -> &'static LruHashMap<FlowKey, FlowValue> {
    match HalfOpen::of(kind, protocol) {
        HalfOpen::Connections => &HALF_OPEN,
        HalfOpen::Datagrams => &HALF_OPEN_UDP,
        HalfOpen::Inside => &HALF_OPEN_VIP,
    }
}

/// Whether a half-open flow of this kind may be in `HALF_OPEN_BUSY` instead of its usual table.
#[inline(always)]
fn has_shares(kind: u8, protocol: u8) -> bool {
    HalfOpen::of(kind, protocol) == HalfOpen::Datagrams
}

/// While flows move from the tables of another layout: one that user space has not copied yet comes with its next packet,
/// so that no moment exists in which neither program knows it. 0: there is none.
#[inline(never)]
fn adopt(key: &FlowKey) -> u32 {
    let (pointer, was_established) = match FLOWS_BEFORE.get_ptr(key) {
        Some(pointer) => (pointer, true),
        None => {
            let before = match HalfOpen::of(key.kind, key.protocol) {
                HalfOpen::Connections => &HALF_OPEN_BEFORE,
                HalfOpen::Datagrams => &UDP_BEFORE,
                HalfOpen::Inside => &VIP_BEFORE,
            };
            match before.get_ptr(key) {
                Some(pointer) => (pointer, false),
                None => return 0,
            }
        }
    };
    // SAFETY: as in `look_up`; the helper copies it.
    let value = unsafe { &*pointer };
    let kept = was_established && is_open(value) && FLOWS.insert(key, value, u64::from(BPF_NOEXIST)).is_ok();
    if !kept {
        // Another CPU was first, or there is no room: the second look-up tells.
        let table = half_open(key.kind, key.protocol);
        table.insert(key, value, u64::from(BPF_NOEXIST)).unwrap_or(());
    }
    1
}

/// Is every flow known by its client's own port (1)? While flows move from other tables, nobody knows. A function of its own:
/// its caller's stack is full.
#[inline(never)]
pub fn have_own_ports() -> u32 {
    u32::from(moving() == 0 && OWN_PORTS.get(0).is_some_and(|value| *value != 0))
}

/// Writes `work.value` as a new flow of `work.key`, which is of this kind. It may stand where one that is over stood. `false`: the
/// kernel refused it.
#[inline(always)]
pub fn create<A: Family>(work: &mut Work<A>, kind: u8) -> bool {
    work.value.forward = if work.headers.protocol == TCP { 0 } else { SEEN };
    work.value.reverse = 0;
    work.value.last_seen_s = work.now_s;
    work.value.pad = 0;
    work.value.sequence = 0;
    if work.value.client_port_be != 0
        && let Some(own_ports) = OWN_PORTS.get_ptr_mut(0)
    {
        // SAFETY: one number that any CPU may write.
        unsafe { *own_ports = 0 };
    }
    if FLOWS.get_ptr_mut(&work.key).is_some() && FLOWS.remove(&work.key).is_err() {
        return false;
    }
    let mut table = half_open(kind, work.key.protocol);
    if has_shares(kind, work.key.protocol) {
        // The new flow may replace a flow in the other table. Usually there is none.
        if flood::is_beyond_share(work) == 0 {
            HALF_OPEN_BUSY.remove(&work.key).unwrap_or(());
        } else {
            HALF_OPEN_UDP.remove(&work.key).unwrap_or(());
            table = &HALF_OPEN_BUSY;
        }
    }
    if table.insert(&work.key, &work.value, u64::from(BPF_ANY)).is_err() {
        return false;
    }
    // The kernel first evicts entries that were never looked up (kernel/bpf/bpf_lru_list.c). Without this look-up, a UDP flow that
    // waits for its answer would give way to older flows that have had theirs. A task's kernel answers a SYN at once.
    work.key.protocol == TCP || table.get_ptr(&work.key).is_some()
}

/// Notes a packet from the client. The flow may move to another table.
#[inline(always)]
pub fn touch_forward<A: Family>(work: &Work<A>, found: Found) {
    if work.headers.form == FORM_ERROR {
        return;
    }
    if found.half_open && work.headers.protocol != TCP && found.value.last_seen_s != work.now_s {
        found.value.forward |= SUSTAINED;
    }
    note_time(work, found.value);
    if found.half_open || is_control(work.headers.tcp_flags) {
        hear_client(work, found.value, u32::from(found.half_open));
    }
}

/// Notes a packet from the task. The flow may move to another table.
#[inline(always)]
pub fn touch_reverse<A: Family>(work: &Work<A>, found: Found) {
    let headers = &work.headers;
    if headers.form == FORM_ERROR {
        return;
    }
    note_time(work, found.value);
    if headers.protocol != TCP {
        if found.value.reverse != SEEN {
            found.value.reverse = SEEN;
        }
    } else if found.half_open || is_control(headers.tcp_flags) || is_news(found.value, headers.acknowledged) {
        hear_task(work, found.value, u32::from(found.half_open));
    }
}

/// Few packets come here. A function of its own, so that the verifier forgets its many ways at its end.
#[inline(never)]
fn hear_client<A: Family>(work: &Work<A>, flow: &mut FlowValue, is_half_open: u32) -> u32 {
    // The client of a virtual IP is a container of this node, which cannot send with another's address.
    let is_genuine = work.key.kind == FLOW_VIP;
    let finishes = work.headers.protocol == TCP && from_client(flow, &work.headers.segment(), is_genuine);
    if finishes && flow.origin == ORIGIN_UPLINK {
        flood::note_finished(work);
    }
    place(work, flow, is_half_open)
}

/// As [`hear_client`]. TCP only: a UDP flow that is one question and one answer stays among the half-open ones.
#[inline(never)]
fn hear_task<A: Family>(work: &Work<A>, flow: &mut FlowValue, is_half_open: u32) -> u32 {
    from_task(flow, &work.headers.segment());
    place(work, flow, is_half_open)
}

/// Moves a flow to the table that its state asks for. One that is over waits for its last packets where others may evict it: many
/// short connections must not fill the place of those that live. One that finds no room goes on where it is, until user space has
/// made room.
#[inline(never)]
fn place<A: Family>(work: &Work<A>, flow: &FlowValue, is_half_open: u32) -> u32 {
    let key = &work.key;
    if is_open(flow) == (is_half_open == 0) {
        return 0;
    }
    let table = half_open(key.kind, key.protocol);
    // Here and below: another CPU may have removed the flow already.
    if is_half_open == 0 {
        if table.insert(key, flow, u64::from(BPF_ANY)).is_ok() {
            FLOWS.remove(key).unwrap_or(());
        }
        return 0;
    }
    match FLOWS.insert(key, flow, u64::from(BPF_NOEXIST)) {
        Ok(()) | Err(EXISTS) => {
            if table.remove(key).is_err() && has_shares(key.kind, key.protocol) {
                HALF_OPEN_BUSY.remove(key).unwrap_or(());
            }
        }
        Err(_) => note_pressure(work.now_s),
    }
    0
}

#[inline(always)]
fn note_pressure(now_s: u32) {
    // SAFETY: one number that any CPU may write.
    if let Some(seen_s) = PRESSURE.get_ptr_mut(0).map(|seen_s| unsafe { &mut *seen_s })
        && *seen_s != now_s
    {
        *seen_s = now_s;
    }
}

/// Removes a TCP flow of a published port that is over. Those wait among the half-open ones.
#[inline(always)]
pub fn forget(key: &FlowKey) {
    // Another CPU may have removed it already.
    HALF_OPEN.remove(key).unwrap_or(());
}

/// Two directions run on two CPUs: a line written by both for every packet would bounce between them.
#[inline(always)]
fn note_time<A: Family>(work: &Work<A>, value: &mut FlowValue) {
    if value.last_seen_s != work.now_s {
        value.last_seen_s = work.now_s;
    }
}

/// Notes that the datagram of a client's first fragment is for the node's stack. An earlier datagram to a published port may have had
/// the same number, and the later fragments would follow that one.
#[inline(always)]
pub fn forget_fragments<A: Family>(work: &mut Work<A>) {
    set_fragment_key(work, 0);
    // Most numbers are not in the table.
    FRAGMENTS.remove(&work.fragment).unwrap_or(());
}

#[inline(always)]
fn set_fragment_key<A: Family>(work: &mut Work<A>, network: u32) {
    work.fragment = FragmentKey {
        network,
        source: work.headers.source_be.address(),
        destination: work.headers.destination_be.address(),
        datagram: work.headers.datagram,
    };
}

/// Gives later fragments the ports of the first. `false`: the first one was not seen.
#[inline(always)]
pub fn fragment_ports<A: Family>(work: &mut Work<A>) -> bool {
    let headers = &work.headers;
    if headers.form != FORM_FIRST_FRAGMENT && headers.form != FORM_LATER_FRAGMENT {
        return true;
    }
    set_fragment_key(work, work.network);
    let headers = &work.headers;
    if headers.form == FORM_LATER_FRAGMENT {
        // SAFETY, here and below: two plain numbers.
        let mut ports = unsafe { FRAGMENTS.get(&work.fragment) };
        if ports.is_none() && moving() != 0 {
            ports = unsafe { FRAGMENTS_BEFORE.get(&work.fragment) };
        }
        let Some(ports) = ports else {
            return false;
        };
        work.headers.tuple.source_port_be = ports.source_port_be;
        work.headers.tuple.destination_port_be = ports.destination_port_be;
        return true;
    }
    let ports = FragmentValue {
        source_port_be: headers.tuple.source_port_be,
        destination_port_be: headers.tuple.destination_port_be,
    };
    FRAGMENTS
        .insert(&work.fragment, &ports, u64::from(BPF_ANY))
        .is_ok()
}
