//! Decides when a TCP or UDP flow counts as established or closed, and when an idle flow expires. Also
//! decides which table holds a flow.
//!
//! Anybody can forge a packet with an outside client's address. So an outside client's packet changes the
//! flow's state only if it has a sequence number that a forger cannot know. A task's packets are always
//! trusted, because the task's node has checked the sender.

use crate::{FLOW_MESH, FlowFlags, FlowState, FlowValue};

pub const TCP: u8 = 6;
pub const TCP_FIN: u8 = 1;
pub const TCP_SYN: u8 = 2;
pub const TCP_RST: u8 = 4;
pub const TCP_ACK: u8 = 16;

/// `FlowValue::sequence` is updated only after the task has acknowledged this many more bytes, so that most
/// packets need not write to the flow entry.
const SEQUENCE_STEP: u32 = 1 << 16;
/// How far the sequence number of a client's FIN or reset may be ahead of `FlowValue::sequence`, in bytes.
/// This allows for `SEQUENCE_STEP`, plus data that the task has not acknowledged yet.
const MAX_AHEAD: u32 = 1 << 18;

/// The fields of a TCP segment that affect the flow's state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Segment {
    pub flags: u8,
    pub has_data: bool,
    pub sequence: u32,
    pub acknowledged: u32,
}

/// Whether a packet with these flags can begin or end a connection.
#[inline(always)]
pub const fn is_control(tcp_flags: u8) -> bool {
    tcp_flags & (TCP_SYN | TCP_FIN | TCP_RST) != 0
}

/// Updates the flow for a segment from the client. `is_trusted` means that the source cannot be spoofed.
/// Returns whether the segment completes the handshake.
///
/// After a FIN or reset with a wrong sequence number, a further one is accepted only with the exact number,
/// instead of any number in a window. An attacker therefore gets only one attempt to hit the window.
#[inline(always)]
pub fn from_client(flow: &mut FlowValue, segment: &Segment, is_trusted: bool) -> bool {
    if segment.flags & TCP_SYN != 0 {
        return false;
    }
    let resets = segment.flags & TCP_RST != 0;
    let end = if resets { FlowState::RST } else { closes(segment) };
    if is_established(flow) {
        if end.is_empty() {
            return false;
        }
        if is_trusted || is_expected(flow, segment.sequence) {
            record_client_end(flow, segment.sequence);
            flow.forward |= end;
        } else {
            let unverified = if resets {
                FlowState::UNVERIFIED_RST
            } else {
                FlowState::UNVERIFIED_FIN
            };
            flow.forward |= FlowState::STRICT_SEQUENCE | unverified;
        }
        return false;
    }
    if resets {
        flow.forward |= FlowState::RST;
        return false;
    }
    let acknowledges_syn = segment.acknowledged == flow.sequence;
    if segment.flags & TCP_ACK == 0 || !flow.reverse.contains(FlowState::SEEN) || !acknowledges_syn {
        return false;
    }
    // The handshake is complete, so clear any earlier reset. An attacker either forged that reset, or
    // provoked it from the task with a forged packet.
    record_client_end(flow, segment.sequence);
    flow.forward = FlowState::SEEN | end;
    flow.reverse.remove(FlowState::RST);
    flow.sequence = segment.sequence;
    true
}

#[inline(always)]
const fn closes(segment: &Segment) -> FlowState {
    if segment.flags & TCP_FIN != 0 {
        FlowState::FIN
    } else {
        FlowState::empty()
    }
}

/// The bits that are set in either direction.
#[inline(always)]
const fn either(flow: &FlowValue) -> FlowState {
    flow.forward.union(flow.reverse)
}

/// Records a sequence number that the client has reached. After the first FIN, the record only advances.
#[inline(always)]
const fn record_client_end(flow: &mut FlowValue, sequence: u32) {
    let end = (sequence >> 16) as u16;
    if !either(flow).contains(FlowState::FIN) || end.wrapping_sub(flow.client_end) as i16 > 0 {
        flow.client_end = end;
    }
}

/// Whether the task expects this sequence number from its client.
#[inline(always)]
const fn is_expected(flow: &FlowValue, sequence: u32) -> bool {
    // After the task's FIN, `flow.sequence` holds the sequence number of that FIN, so the client's number
    // cannot be checked. Accepting any number is harmless, because the flow expires within minutes.
    if flow.reverse.contains(FlowState::FIN) {
        return true;
    }
    let allowed = if flow.forward.contains(FlowState::STRICT_SEQUENCE) {
        1
    } else {
        MAX_AHEAD
    };
    sequence.wrapping_sub(flow.sequence) < allowed
}

/// Whether a task's segment without SYN, FIN or RST must be passed to [`from_task`]. Most such segments do
/// not change an established flow.
#[inline(always)]
pub const fn needs_update(flow: &FlowValue, acknowledged: u32) -> bool {
    either(flow).intersects(FlowState::RST.union(FlowState::STRICT_SEQUENCE))
        || acknowledged.wrapping_sub(flow.sequence) >= SEQUENCE_STEP
}

/// Updates the flow for a segment from the task. Any segment except a reset proves that the connection still
/// exists, and cancels earlier resets.
#[inline(always)]
pub fn from_task(flow: &mut FlowValue, segment: &Segment) {
    if segment.flags & TCP_RST != 0 {
        flow.reverse |= FlowState::RST;
        return;
    }
    if segment.flags & TCP_ACK == 0 {
        return;
    }
    if segment.flags & TCP_SYN != 0 {
        // Reset the state on a SYN-ACK. The entry may be left from an earlier connection whose end was not
        // seen.
        flow.forward = FlowState::empty();
        flow.reverse = FlowState::SEEN;
        flow.client_end = 0;
        flow.sequence = segment.sequence.wrapping_add(1);
        return;
    }
    // A bare ACK from the task does not establish the flow. Data or a FIN does, because either shows that the
    // task has accepted the client's handshake, for example through an earlier SYN cookie.
    if !is_established(flow) && !segment.has_data && closes(segment).is_empty() {
        return;
    }
    // If the client's FIN had an unexpected sequence number, accept that FIN once the task sends a FIN too.
    // The client's FIN may have been valid: after a fast upload, its number can be far ahead of
    // `flow.sequence`. The client will not send it again.
    let both_close = if flow.forward.contains(FlowState::UNVERIFIED_FIN) {
        closes(segment)
    } else {
        FlowState::empty()
    };
    let forward = (flow.forward - FlowState::RST - FlowState::UNVERIFIED_RST) | FlowState::SEEN | both_close;
    let reverse = (flow.reverse - FlowState::RST) | FlowState::SEEN | closes(segment);
    let is_changed = forward != flow.forward || reverse != flow.reverse;
    if reverse.contains(FlowState::FIN) {
        record_client_end(flow, segment.acknowledged);
    }
    if !closes(segment).is_empty() {
        flow.sequence = segment.sequence;
    } else if !reverse.contains(FlowState::FIN) && (is_changed || needs_update(flow, segment.acknowledged)) {
        flow.sequence = segment.acknowledged;
    }
    flow.forward = forward;
    flow.reverse = reverse;
}

/// Whether the connection has ended. A SYN with the same tuple then starts a new flow.
#[inline(always)]
pub const fn is_closed(value: &FlowValue) -> bool {
    (value.forward.contains(FlowState::FIN) && value.reverse.contains(FlowState::FIN))
        || either(value).contains(FlowState::RST)
}

/// These two constants bound the numbers that [`belongs_to_closed`] accepts, in bytes. `MAX_BEHIND` is how
/// far a number may lag behind a FIN. `MAX_LAST_SEGMENT` is the max length of the segment that carries the
/// task's FIN.
const MAX_BEHIND: u32 = 1 << 24;
const MAX_LAST_SEGMENT: u32 = 1 << 20;

/// Whether a client's segment belongs to this closed connection, not to a newer one with the same tuple. It
/// must acknowledge a number near the task's FIN, and must not lie beyond the end of the client's data.
///
/// Another task's initial sequence number is random, so the first check alone would accept one new
/// connection in 241. The client's initial sequence number grows with time (RFC 6528, section 3), so a new
/// connection starts beyond the end of the old one.
#[inline(always)]
pub const fn belongs_to_closed(value: &FlowValue, sequence: u32, acknowledged: u32) -> bool {
    value.reverse.contains(FlowState::FIN)
        && (value.client_end.wrapping_sub((sequence >> 16) as u16) as u32) < MAX_BEHIND >> 16
        && value
            .sequence
            .wrapping_add(MAX_LAST_SEGMENT)
            .wrapping_sub(acknowledged)
            < MAX_BEHIND + MAX_LAST_SEGMENT
}

/// Whether the flow is established. For TCP, the handshake is finished. For UDP, the task has responded.
#[inline(always)]
pub const fn is_established(value: &FlowValue) -> bool {
    value.reverse.contains(FlowState::SEEN) && value.forward.contains(FlowState::SEEN)
}

/// Whether the flow belongs in the table of established flows, where floods cannot evict it.
#[inline(always)]
pub const fn is_open(value: &FlowValue) -> bool {
    is_established(value) && !is_closed(value)
}

/// The kind of table that holds a flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum Stage {
    /// The flow waits for the end of its handshake, or for the first UDP response. Nothing evicts it before
    /// it expires.
    Waiting,
    /// The flow is open. Only user space evicts it.
    Established,
    /// The connection is closed, or the UDP client has sent nothing since the response. These flows are in
    /// LRU tables, which also take new flows while the table of waiting flows is full.
    Finished,
}

impl Stage {
    /// The stage of a flow after a TCP segment, or after a client's datagram.
    #[inline(always)]
    pub const fn next(self, value: &FlowValue) -> Self {
        if is_open(value) {
            return Self::Established;
        }
        // A collided flow waits for nothing, because its connection moves to another port.
        let has_ended = is_closed(value) || value.flags.contains(FlowFlags::COLLIDED);
        match self {
            Self::Waiting if !has_ended => Self::Waiting,
            _ => Self::Finished,
        }
    }
}

/// Finds a flow with a `lookup` in the tables of one stage.
///
/// Another CPU may move the flow meanwhile: it inserts the flow into one table, and then removes it from the
/// other. A search that has passed the new table would miss the flow, and the connection would be reset. So
/// the target of each move is searched after its source, which takes a second lookup of established flows.
#[inline(always)]
pub fn search<T>(mut lookup: impl FnMut(Stage) -> Option<T>) -> Option<(T, Stage)> {
    if let Some(flow) = lookup(Stage::Established) {
        return Some((flow, Stage::Established));
    }
    if let Some(flow) = lookup(Stage::Waiting) {
        return Some((flow, Stage::Waiting));
    }
    if let Some(flow) = lookup(Stage::Finished) {
        return Some((flow, Stage::Finished));
    }
    Some((lookup(Stage::Established)?, Stage::Established))
}

/// Selects the LRU table of a flow in [`Stage::Finished`]. Each class has its own table, so that a flood of
/// one class cannot evict the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlowClass {
    /// The table for TCP flows to published ports.
    Connections,
    /// The table for UDP flows to published ports.
    Datagrams,
    /// The table for flows from containers to virtual IPs, and for the flows of network policy.
    Vip,
}

impl FlowClass {
    #[inline(always)]
    pub const fn of(kind: u8, protocol: u8) -> Self {
        if kind != FLOW_MESH {
            Self::Vip
        } else if protocol == TCP {
            Self::Connections
        } else {
            Self::Datagrams
        }
    }
}

/// The idle timeout in seconds. The UDP values match nf_conntrack. The TCP value is long, because the 900 s
/// of IPVS break idle database connections.
pub const fn lifetime_s(protocol: u8, value: &FlowValue) -> u32 {
    let either = either(value);
    match protocol {
        TCP if either.contains(FlowState::RST) => 10,
        // Keep a closed flow while the task's socket may be in TIME_WAIT. Meanwhile, another flow that would
        // have the same tuple at the task gets a substitute (SNAT) client port.
        TCP if is_closed(value) => 60,
        TCP if !is_established(value) => 30,
        TCP if either.contains(FlowState::FIN) => 300,
        // The reset may be forged. A task silently ignores a reset outside its window, so the connection may
        // still be open. Keep the flow for longer than TCP's keepalive time of two hours.
        TCP if either.contains(FlowState::UNVERIFIED_RST) => 3 * 3600,
        TCP => 24 * 3600,
        _ if value.reverse.contains(FlowState::SEEN) => 120,
        _ => 30,
    }
}

#[cfg(test)]
mod tests;
