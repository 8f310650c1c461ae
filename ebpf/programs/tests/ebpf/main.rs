//! Tests the eBPF programs in the real kernel, with single packets (BPF_PROG_TEST_RUN) and with real traffic between namespaces. The
//! tests need root. Without root they fail, and are not skipped.

mod affinity;
mod allowed;
mod attacks;
mod cases;
mod encrypted;
mod figures;
mod forgery;
mod ingress;
mod ingress_cases;
mod ipv6;
mod kept;
mod lab;
mod leftovers;
mod lifecycle;
mod malformed;
mod many_ports;
mod mesh_traffic;
mod one_port;
mod overlay_traffic;
mod packets;
mod passed;
mod path_mtu;
mod peers;
mod pressure;
mod reference;
mod restarts;
mod second_chance;
mod shortcut;
mod sockets;
mod space;
mod stack;
mod syn_flood;
mod traffic;
mod udp_flood;
mod watching;
