//! The layout of the flow table. Each translated flow has one entry for both directions. The layout also
//! covers the ports of fragmented packets. `flow_state.rs` has the idle timeouts, and
//! `ebpf/loader/src/core/table_sizes.rs` decides how many flows fit.
//!
//! A VIP flow is stored on the client's node. Its key is the tuple that the client dialed. This key does not
//! depend on the list of tasks. The same key can be built from a reply, because the task's entry in
//! `ENDPOINTS` contains the VIP of the task's service. The key has a substitute client port if the client
//! also dials the task's own address (`ebpf/programs/src/bin/datapath/port_collisions.rs`).
//!
//! A routing mesh flow is stored on the task's node. Its key is the translated tuple, because replies carry
//! only that tuple. The key thus contains the task's address, which a packet from the client does not have.
//! For such a packet, the program tries the task that the load-balancing table selects for the client, or the
//! task that the flow's route names (`flow_route.rs`).
//!
//! A client may connect from one source port to several nodes at once, and all these connections may reach
//! one task. The later flow then gets a substitute client port ([`crate::hash::snat_port`]). Lookups for
//! packets from the client try that port as well.

use crate::Address;

/// A value of `FlowKey::kind`: the flow goes to a service's VIP. `server` is the VIP and the dialed port.
pub const FLOW_VIP: u8 = 1;
/// A value of `FlowKey::kind`: the flow goes to a published port. `server` is the task and its port.
pub const FLOW_MESH: u8 = 2;
/// A value of `FlowKey::kind`: the flow translates nothing, and records that network policy has allowed a
/// connection. `client` is the end with the higher port, so that both directions have the same key.
pub const FLOW_POLICY: u8 = 3;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(C)]
pub struct FlowKey {
    pub network: u32,
    pub protocol: u8,
    pub kind: u8,
    pub pad: u16,
    pub client: Address,
    pub server: Address,
    pub client_port_be: u16,
    pub server_port_be: u16,
}

bitflags::bitflags! {
    /// The state of one direction of a flow: [`FlowValue::forward`] or [`FlowValue::reverse`].
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[repr(transparent)]
    pub struct FlowState: u8 {
        /// In `forward`: the client has finished the handshake or sent a datagram. In `reverse`: the task has
        /// responded.
        const SEEN = 1;
        /// This side has sent a FIN.
        const FIN = 2;
        /// This side has sent a reset.
        const RST = 4;
        /// In `forward`: a UDP flow to a published port exceeded its sender's quota when it began.
        const OVER_QUOTA = 8;
        /// In `forward`: a FIN or reset from the client had a wrong sequence number. From then on, the
        /// client's FIN or reset is accepted only if its number equals `FlowValue::sequence`.
        const STRICT_SEQUENCE = 16;
        /// In `forward`: a reset had a wrong sequence number, and the task has sent nothing since.
        const UNVERIFIED_RST = 32;
        /// In `forward`: the client's FIN had an unexpected sequence number. That FIN is accepted only when
        /// the task sends a FIN too.
        const UNVERIFIED_FIN = 64;
        /// In `forward`: a UDP client has kept sending beyond the flow's first second. Such a flow counts as
        /// active even if the task never responds, like a syslog server.
        const SUSTAINED = 128;
    }
}

/// `FlowValue::origin`: the client's packets arrived on an uplink of the entry node (`return_node`).
pub const ORIGIN_UPLINK: u8 = 1;
/// `FlowValue::origin`: the client is a process on the entry node (`return_node`) itself.
pub const ORIGIN_HOST: u8 = 2;

bitflags::bitflags! {
    /// The properties of a flow.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[repr(transparent)]
    pub struct FlowFlags: u8 {
        /// Replies leave from the task's node.
        const DSR = 1;
        /// The client dialed a floating IP, so replies leave through the address's active node.
        const FLOATING_IP = 2;
        /// For a [`FLOW_POLICY`] flow: the connection was opened by the end in `FlowKey::server`, not by the
        /// end in `FlowKey::client`.
        const REVERSED = 4;
        /// For a [`FLOW_VIP`] flow of TCP: the client already has a connection from this port to the task's
        /// own address.
        const COLLIDED = 8;
        /// For a [`FLOW_VIP`] flow of UDP: the client's last datagram from this port went to the task's own
        /// address, so replies are not translated.
        const BYPASSED = 16;
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct FlowValue {
    /// The original destination.
    pub dialed: Address,
    /// The translated destination.
    pub task: Address,
    pub dialed_port_be: u16,
    pub task_port_be: u16,
    /// The state bits of the client's direction. Each direction has its own byte, so that two CPUs do not
    /// overwrite each other's bits.
    pub forward: FlowState,
    pub reverse: FlowState,
    pub origin: u8,
    pub flags: FlowFlags,
    /// The entry node of the client's last packet.
    pub return_node: u32,
    /// The time of the last packet, in seconds of CLOCK_MONOTONIC.
    pub last_seen_s: u32,
    /// The client's real port if the key has a SNAT port; otherwise 0.
    pub client_port_be: u16,
    /// The upper 16 bits of the client's highest sequence number. Valid once either end has sent a FIN.
    pub client_end: u16,
    /// A TCP sequence number. During the handshake, this is the number that the client must acknowledge.
    /// After the handshake, it approximates the client's next sequence number. Once the task has sent a FIN,
    /// it is the sequence number of the segment with that FIN.
    pub sequence: u32,
}

/// A [`FLOW_POLICY`] flow has no original destination, and stores the policy's decision in `dialed` instead.
impl FlowValue {
    /// The value of `POLICY_GENERATION` at which the connection was last allowed. It is outdated on purpose
    /// while the connection violates a rule in audit mode.
    #[inline(always)]
    pub const fn generation(&self) -> u32 {
        self.dialed.words_be[0]
    }

    /// The identity of the DNS pattern that allowed the connection, or 0.
    #[inline(always)]
    pub const fn pattern(&self) -> u64 {
        (self.dialed.words_be[1] as u64) << 32 | self.dialed.words_be[2] as u64
    }

    #[inline(always)]
    pub const fn set_decision(&mut self, generation: u32, pattern: u64) {
        self.dialed.words_be = [generation, (pattern >> 32) as u32, pattern as u32, 0];
    }
}

/// Identifies a fragmented datagram. The map's value holds the ports from the first fragment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(C)]
pub struct FragmentKey {
    pub network: u32,
    pub source: Address,
    pub destination: Address,
    /// Identifies the datagram. IPv4: the identification field, with the protocol in the upper half. IPv6:
    /// the 32-bit identification field.
    pub datagram: u32,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct FragmentValue {
    pub source_port_be: u16,
    pub destination_port_be: u16,
}

const _: () = assert!(size_of::<FlowKey>() == 44);
const _: () = assert!(size_of::<FlowValue>() == 56);
const _: () = assert!(size_of::<FragmentKey>() == 40);
