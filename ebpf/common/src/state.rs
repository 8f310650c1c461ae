//! Decides when a TCP or UDP flow counts as established or closed, and when an idle flow expires. Also decides which table holds a
//! flow before it is established.
//!
//! Anybody can send a packet with an outside client's address. So an outside client's packet counts only if it has a sequence number
//! that a forger cannot know. A task's packets always count, because the task's node has checked the sender.

use crate::{DOUBTED, DOUBTED_FIN, FIN, FLOW_VIP, FlowValue, RST, SEEN, WARY};

pub const TCP: u8 = 6;
pub const TCP_FIN: u8 = 1;
pub const TCP_SYN: u8 = 2;
pub const TCP_RST: u8 = 4;
pub const TCP_ACK: u8 = 16;

/// `FlowValue::sequence` follows the client's data in steps of so many bytes, so that few packets write to the flow.
const STEP: u32 = 1 << 16;
/// A client's FIN or reset may be so far ahead of `FlowValue::sequence`: one step, and data that the task has not acknowledged yet.
const AHEAD: u32 = 1 << 18;

/// What the state of a flow depends on in a TCP packet.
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

/// Notes a packet of the client. `is_genuine`: nobody else can have sent it. Returns whether it finishes the handshake.
///
/// A FIN or reset with a wrong number makes the flow wary: from then on only the exact number counts, so that a stranger has one
/// guess, however many packets follow.
#[inline(always)]
pub fn from_client(flow: &mut FlowValue, segment: &Segment, is_genuine: bool) -> bool {
    if segment.flags & TCP_SYN != 0 {
        return false;
    }
    let resets = segment.flags & TCP_RST != 0;
    let end = if resets { RST } else { closes(segment) };
    if is_established(flow) {
        if end == 0 {
            return false;
        }
        if is_genuine || is_expected(flow, segment.sequence) {
            flow.forward |= end;
        } else {
            flow.forward |= WARY | if resets { DOUBTED } else { DOUBTED_FIN };
        }
        return false;
    }
    if resets {
        flow.forward |= RST;
        return false;
    }
    let hears = segment.acknowledged == flow.sequence;
    if segment.flags & TCP_ACK == 0 || flow.reverse & SEEN == 0 || !hears {
        return false;
    }
    // A reset before this packet was forged, or was the task's answer to a forged packet.
    flow.forward = SEEN | end;
    flow.reverse &= !RST;
    flow.sequence = segment.sequence;
    true
}

#[inline(always)]
const fn closes(segment: &Segment) -> u8 {
    if segment.flags & TCP_FIN != 0 { FIN } else { 0 }
}

/// Whether the task expects this sequence number from its client, as far as the flow knows.
#[inline(always)]
const fn is_expected(flow: &FlowValue, sequence: u32) -> bool {
    // The flow has another number now, and only minutes to live.
    if flow.reverse & FIN != 0 {
        return true;
    }
    let allowed = if flow.forward & WARY != 0 { 1 } else { AHEAD };
    sequence.wrapping_sub(flow.sequence) < allowed
}

/// Whether [`from_task`] has to see a packet of an established flow that neither begins nor ends it.
#[inline(always)]
pub const fn is_news(flow: &FlowValue, acknowledged: u32) -> bool {
    (flow.forward | flow.reverse) & (RST | WARY) != 0 || acknowledged.wrapping_sub(flow.sequence) >= STEP
}

/// Notes a packet of the task. Each but a reset shows that the task still has the connection, whatever resets came before.
#[inline(always)]
pub fn from_task(flow: &mut FlowValue, segment: &Segment) {
    if segment.flags & TCP_RST != 0 {
        flow.reverse |= RST;
        return;
    }
    if segment.flags & TCP_ACK == 0 {
        return;
    }
    if segment.flags & TCP_SYN != 0 {
        // The flow may be left from an earlier connection whose end was not seen.
        flow.forward = 0;
        flow.reverse = SEEN;
        flow.sequence = segment.sequence.wrapping_add(1);
        return;
    }
    // A task sends data only to a client whose handshake it has accepted, such as one that answered an earlier SYN cookie.
    if !is_established(flow) && !segment.has_data && closes(segment) == 0 {
        return;
    }
    // An honest FIN can look wrong, for example far ahead at the end of a fast upload, and the client does not repeat it.
    let both_close = if flow.forward & DOUBTED_FIN != 0 {
        closes(segment)
    } else {
        0
    };
    let forward = flow.forward & !(RST | DOUBTED) | SEEN | both_close;
    let reverse = flow.reverse & !RST | SEEN | closes(segment);
    let is_changed = forward != flow.forward || reverse != flow.reverse;
    if closes(segment) != 0 {
        flow.sequence = segment.sequence;
    } else if reverse & FIN == 0 && (is_changed || is_news(flow, segment.acknowledged)) {
        flow.sequence = segment.acknowledged;
    }
    // Packets of the client may change `forward` on another CPU at this moment.
    if forward != flow.forward {
        flow.forward = forward;
    }
    if reverse != flow.reverse {
        flow.reverse = reverse;
    }
}

/// Nothing more is to be expected of it; a SYN with the same tuple is a new flow.
#[inline(always)]
pub const fn is_over(value: &FlowValue) -> bool {
    (value.forward & FIN != 0 && value.reverse & FIN != 0) || (value.forward | value.reverse) & RST != 0
}

/// How far behind the end of what a task said its client may be, and how long a task's last packet may be, in bytes.
const BEHIND: u32 = 1 << 24;
const LAST: u32 = 1 << 20;

/// Whether a packet of the client belongs to this connection, which is over, and not to a later one with the same addresses and ports:
/// it acknowledges what this task said last, or somewhat less. `acknowledged`: its TCP acknowledgement number.
#[inline(always)]
pub const fn still_hears(value: &FlowValue, acknowledged: u32) -> bool {
    value.reverse & FIN != 0 && value.sequence.wrapping_add(LAST).wrapping_sub(acknowledged) < BEHIND + LAST
}

/// TCP: the handshake is finished. UDP: the task has answered.
#[inline(always)]
pub const fn is_established(value: &FlowValue) -> bool {
    value.reverse & SEEN != 0 && value.forward & SEEN != 0
}

/// Whether the flow belongs into the table of established flows, where floods cannot evict it.
#[inline(always)]
pub const fn is_open(value: &FlowValue) -> bool {
    is_established(value) && !is_over(value)
}

/// Flows that are not established, are over, or wait for room are in tables where the oldest gives way. Each kind of flow has its
/// own, so that a flood of one kind evicts no flow of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HalfOpen {
    /// TCP to published ports.
    Connections,
    /// UDP to published ports.
    Datagrams,
    /// From containers to virtual IPs.
    Inside,
}

impl HalfOpen {
    #[inline(always)]
    pub const fn of(kind: u8, protocol: u8) -> Self {
        if kind == FLOW_VIP {
            Self::Inside
        } else if protocol == TCP {
            Self::Connections
        } else {
            Self::Datagrams
        }
    }
}

/// Idle seconds after which a flow is forgotten. UDP as nf_conntrack (30 and 120), TCP longer than any application's
/// patience: IPVS' 900 s break idle database connections.
pub const fn lifetime_s(protocol: u8, value: &FlowValue) -> u32 {
    let either = value.forward | value.reverse;
    match protocol {
        TCP if either & RST != 0 => 10,
        // As long as the task may wait for its last packets (TIME_WAIT): another flow of the client gets another port meanwhile.
        TCP if is_over(value) => 60,
        TCP if !is_established(value) => 30,
        TCP if either & FIN != 0 => 300,
        // A task does not answer a reset outside of its window, so the flow must outlive the two hours of TCP's keepalive.
        TCP if either & DOUBTED != 0 => 3 * 3600,
        TCP => 24 * 3600,
        _ if value.reverse & SEEN != 0 => 120,
        _ => 30,
    }
}

#[cfg(test)]
mod tests;
