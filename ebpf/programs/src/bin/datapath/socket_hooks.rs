//! eBPF programs on the sockets of a node's own processes. If a process connects to a published port, they
//! redirect the connection. They also stop processes from binding a published port ("address in use"). See
//! `src/host_socket_rules.rs` for the rules.
//!
//! The programs run for every process of the machine, so they first check whether the socket is in this
//! node's network namespace. If the socket dials a published port, the routing mesh's address replaces the
//! destination. The program `from_host` then handles the packets like those of bridged containers. Replies
//! and getpeername(2) still show the address that was dialed.
//!
//! The programs also keep users other than root from sending to the VXLAN port.

use core::ptr::{read_volatile, write_volatile};

use aya_ebpf::Global;
use aya_ebpf::bindings::{BPF_F_CURRENT_NETNS, bpf_sock_tuple};
use aya_ebpf::helpers::{
    bpf_get_current_uid_gid, bpf_get_netns_cookie, bpf_set_retval, bpf_sk_lookup_tcp, bpf_sk_lookup_udp,
    bpf_sk_release,
};
use aya_ebpf::macros::cgroup_sock_addr;
use aya_ebpf::programs::SockAddrContext;
use skep_ebpf_common::flow_state::TCP;
use skep_ebpf_common::{Address, GUARD_MARK, LocalAddressValue, PublishedKey};
use skep_ebpf_programs::headers::UDP;
use skep_ebpf_programs::host_socket_rules::{self, Node};

use crate::maps::{
    LOCAL_ADDRESSES, ORIGINAL_DST, PUBLISHED, ReadMap, data_port_be, is_host_placeholder, mesh_address_be,
};

/// The cookie that identifies the node's network namespace (SO_NETNS_COOKIE).
#[unsafe(no_mangle)]
static NODE_COOKIE: Global<u64> = Global::new(0);

const PROCEED: i32 = 1;
const REFUSE: i32 = 0;
const EADDRINUSE: i32 = 98;
const ROOT_UID: u32 = 0;

/// The sizes of `struct bpf_sock_tuple`. The helpers infer the address family from the size.
const TUPLE_V4: u32 = 12;
const TUPLE_V6: u32 = 36;

#[derive(Clone, Copy)]
enum Family {
    V4,
    V6,
}

struct Socket<'a>(&'a SockAddrContext);

// SAFETY, for all blocks below: the context pointer is the program's own, and the verifier checks every
// access. The accesses are volatile, so that the compiler neither merges them nor uses a computed pointer.
// The verifier rejects both.
impl Socket<'_> {
    #[inline(always)]
    fn is_in_node_namespace(&self) -> bool {
        unsafe { bpf_get_netns_cookie(self.0.sock_addr.cast()) == NODE_COOKIE.load() }
    }

    #[inline(always)]
    fn protocol(&self) -> u16 {
        unsafe { read_volatile(&raw const (*self.0.sock_addr).protocol) as u16 }
    }

    #[inline(always)]
    fn port_be(&self) -> u16 {
        unsafe { read_volatile(&raw const (*self.0.sock_addr).user_port) as u16 }
    }

    #[inline(always)]
    fn address(&self, family: Family) -> Address {
        let raw = self.0.sock_addr;
        match family {
            Family::V4 => Address::v4(unsafe { read_volatile(&raw const (*raw).user_ip4) }),
            Family::V6 => unsafe {
                Address {
                    words_be: [
                        read_volatile(&raw const (*raw).user_ip6[0]),
                        read_volatile(&raw const (*raw).user_ip6[1]),
                        read_volatile(&raw const (*raw).user_ip6[2]),
                        read_volatile(&raw const (*raw).user_ip6[3]),
                    ],
                }
            },
        }
    }

    #[inline(always)]
    fn set_address(&self, family: Family, address: &Address) {
        let raw = self.0.sock_addr;
        match family {
            Family::V4 => unsafe { write_volatile(&raw mut (*raw).user_ip4, address.words_be[3]) },
            Family::V6 => unsafe {
                write_volatile(&raw mut (*raw).user_ip6[0], address.words_be[0]);
                write_volatile(&raw mut (*raw).user_ip6[1], address.words_be[1]);
                write_volatile(&raw mut (*raw).user_ip6[2], address.words_be[2]);
                write_volatile(&raw mut (*raw).user_ip6[3], address.words_be[3]);
            },
        }
    }

    #[inline(always)]
    fn mark(&self) -> u32 {
        unsafe { (*(*self.0.sock_addr).__bindgen_anon_1.sk).mark }
    }

    /// Whether the socket is bound to a native IPv6 address, from which it cannot reach IPv4 destinations.
    #[inline(always)]
    fn is_bound_to_v6(&self) -> bool {
        let source = unsafe { (*(*self.0.sock_addr).__bindgen_anon_1.sk).src_ip6 };
        let source = Address { words_be: source };
        !source.is_none() && source.to_v4().is_none()
    }

    /// Whether the socket is connected to the IPv4 address and port that this call names.
    #[inline(always)]
    fn is_connected_to_destination(&self) -> bool {
        let raw = self.0.sock_addr;
        unsafe {
            let socket = (*raw).__bindgen_anon_1.sk;
            read_volatile(&raw const (*socket).dst_port) == self.port_be()
                && read_volatile(&raw const (*socket).dst_ip4) == read_volatile(&raw const (*raw).user_ip4)
        }
    }
}

impl Node for Socket<'_> {
    #[inline(always)]
    fn local(&mut self, address: &Address) -> Option<LocalAddressValue> {
        LOCAL_ADDRESSES.read(*address).copied()
    }

    #[inline(always)]
    fn mesh_address(&mut self) -> u32 {
        mesh_address_be()
    }

    #[inline(always)]
    fn is_published(&mut self, protocol: u16, address_be: u32, port_be: u16) -> bool {
        let address = if address_be == mesh_address_be() {
            Address::default()
        } else {
            Address::v4(address_be)
        };
        let key = PublishedKey {
            address,
            protocol,
            port_be,
        };
        PUBLISHED.read(key).is_some_and(|port| !port.is_left_to_host())
    }

    #[inline(always)]
    fn has_listener(&mut self, protocol: u16, address: &Address, port_be: u16) -> bool {
        // SAFETY: all zero is a valid tuple. Its zero source matches no connected socket.
        let mut tuple: bpf_sock_tuple = unsafe { core::mem::zeroed() };
        let size = match address.to_v4() {
            Some(address_be) => {
                tuple.__bindgen_anon_1.ipv4.daddr = address_be;
                tuple.__bindgen_anon_1.ipv4.dport = port_be;
                TUPLE_V4
            }
            None => {
                tuple.__bindgen_anon_1.ipv6.daddr = address.words_be;
                tuple.__bindgen_anon_1.ipv6.dport = port_be;
                TUPLE_V6
            }
        };
        let namespace = BPF_F_CURRENT_NETNS as u64;
        let context = self.0.sock_addr.cast();
        let found = unsafe {
            if protocol == u16::from(TCP) {
                bpf_sk_lookup_tcp(context, &mut tuple, size, namespace, 0)
            } else {
                bpf_sk_lookup_udp(context, &mut tuple, size, namespace, 0)
            }
        };
        if found.is_null() {
            return false;
        }
        unsafe {
            let mark = (*found).mark;
            bpf_sk_release(found.cast());
            mark != GUARD_MARK
        }
    }
}

/// Whether a user other than root addresses the VXLAN port. The datagram would have the node's address, so
/// its receiver would trust the packet inside. The port is closed at every address, for the reason that
/// `node_ports.rs` gives.
///
/// The helper returns the user's id in the initial user namespace, so the root of another one is not trusted.
/// The kernel's own VXLAN packets pass no socket hook.
#[inline(always)]
fn is_forged_vxlan(context: &SockAddrContext) -> bool {
    let socket = Socket(context);
    socket.port_be() == data_port_be()
        && socket.protocol() == u16::from(UDP)
        && socket.is_in_node_namespace()
        && bpf_get_current_uid_gid() as u32 != ROOT_UID
}

#[inline(always)]
fn connect(context: &SockAddrContext, family: Family) -> i32 {
    if is_forged_vxlan(context) {
        return REFUSE;
    }
    dial(context, family)
}

#[inline(always)]
fn dial(context: &SockAddrContext, family: Family) -> i32 {
    let mut socket = Socket(context);
    if !socket.is_in_node_namespace() {
        return PROCEED;
    }
    let address = socket.address(family);
    let port_be = socket.port_be();
    let protocol = socket.protocol();
    let Some(placeholder_be) = host_socket_rules::destination(&mut socket, protocol, &address, port_be)
    else {
        return PROCEED;
    };
    if matches!(family, Family::V6) && socket.is_bound_to_v6() {
        return PROCEED;
    }
    // SAFETY: the value belongs to the socket, and the verifier knows its size. If the allocation fails, the
    // connection still works, but the process sees the translated address.
    let value = unsafe { ORIGINAL_DST.get_or_insert_ptr_mut(context, None) };
    if let Some(value) = unsafe { value.as_mut() } {
        host_socket_rules::record_destination(value, &address, placeholder_be, port_be);
    }
    socket.set_address(family, &Address::v4(placeholder_be));
    PROCEED
}

/// Like [`dial`], but does not redirect a socket that connected before the port was published. Such a socket
/// accepts replies only from its peer, so the node's firewall translates both directions. The kernel runs
/// this hook for a connected socket if it is an IPv6 socket, or if the call names the destination.
#[inline(always)]
fn send(context: &SockAddrContext, family: Family) -> i32 {
    if is_forged_vxlan(context) {
        return REFUSE;
    }
    // Only connect(2) can redirect an IPv6 destination, such as ::1, to IPv4.
    if matches!(family, Family::V6) || Socket(context).is_connected_to_destination() {
        return PROCEED;
    }
    dial(context, family)
}

/// Reports the original destination to the process as the peer's address. The kernel does not let these hooks
/// fail.
#[inline(always)]
fn restore_peer(context: &SockAddrContext, family: Family) -> i32 {
    let socket = Socket(context);
    let Some(placeholder_be) = socket.address(family).to_v4() else {
        return PROCEED;
    };
    if !is_host_placeholder(placeholder_be) || !socket.is_in_node_namespace() {
        return PROCEED;
    }
    // SAFETY: as above.
    let value = unsafe { ORIGINAL_DST.get_ptr_mut(context) };
    if let Some(value) = unsafe { value.as_ref() }
        && let Some(dialed) = host_socket_rules::original_destination(value, placeholder_be, socket.port_be())
    {
        socket.set_address(family, &dialed);
    }
    PROCEED
}

#[inline(always)]
fn guard(context: &SockAddrContext, family: Family) -> i32 {
    let mut socket = Socket(context);
    if !socket.is_in_node_namespace() || socket.mark() == GUARD_MARK {
        return PROCEED;
    }
    let address = socket.address(family);
    let port_be = socket.port_be();
    let protocol = socket.protocol();
    if !host_socket_rules::is_reserved(&mut socket, protocol, &address, port_be) {
        return PROCEED;
    }
    // SAFETY: the helper takes only a number. Without this call, the error would be EPERM.
    unsafe { bpf_set_retval(-EADDRINUSE) };
    REFUSE
}

macro_rules! program {
    ($(#[$about:meta])* $name:ident, $hook:ident, $function:ident, $family:ident) => {
        $(#[$about])*
        #[cgroup_sock_addr($hook)]
        pub fn $name(context: SockAddrContext) -> i32 {
            $function(&context, Family::$family)
        }
    };
}

program!(socket_connect4, connect4, connect, V4);
program!(
    /// Handles IPv6 sockets, including IPv4-mapped destinations.
    socket_connect6,
    connect6,
    connect,
    V6
);
program!(
    /// Handles `sendmsg` to IPv4 addresses, including IPv4-mapped ones.
    socket_sendmsg4,
    sendmsg4,
    send,
    V4
);
program!(socket_sendmsg6, sendmsg6, send, V6);
program!(socket_recvmsg4, recvmsg4, restore_peer, V4);
program!(socket_recvmsg6, recvmsg6, restore_peer, V6);
program!(socket_getpeername4, getpeername4, restore_peer, V4);
program!(socket_getpeername6, getpeername6, restore_peer, V6);
program!(socket_bind4, bind4, guard, V4);
program!(socket_bind6, bind6, guard, V6);
