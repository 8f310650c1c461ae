//! The logic of the eBPF programs, without the kernel, so that it can be tested anywhere. The programs
//! themselves are in `bin/datapath/`, with one file for each place where packets come in.
//!
//! Begin with [`packet`], which gives access to a packet. [`parse`] reads a packet into [`headers`], and
//! [`family`] covers the differences between IPv4 and IPv6. [`checksum`] and [`nat`] change headers.
//! [`response`] and [`neighbour`] build replies. [`invalid_packets`] finds invalid packets, and
//! [`flood_detection`] detects SYN floods. [`mesh`] chooses a task. [`flow_sampler`] samples packets for
//! `skep flows`. [`host_socket_rules`] decides how the node's own processes connect to published ports, and
//! which ports they cannot bind. [`verdict`] says what happens to a packet, and [`policy_decision`] whether a
//! connection is allowed. [`scalar`] passes both between eBPF functions. [`multicast`] limits broadcast and
//! multicast. [`flow_history`] reduces packets to the kinds of traffic that a node remembers.
//!
//! # Invariants
//!
//! - This library calls no kernel helper and opens no map. Only `bin/` does.
//! - A forged TCP packet establishes no flow to a published port, unless it guesses the task's sequence number.
//! - The programs evict nothing from the table of established flows. Only the loader does.
//! - Each program stays below the verifier's limits for maps, stack and call frames, as Linux 6.1 counts them
//!   (`ebpf/programs/tests/ebpf/verifier_limits.rs`).
#![no_std]

pub mod checksum;
pub mod family;
pub mod flood_detection;
pub mod flow_history;
pub mod flow_sampler;
pub mod headers;
pub mod host_socket_rules;
pub mod invalid_packets;
pub mod mesh;
pub mod multicast;
pub mod nat;
pub mod neighbour;
pub mod packet;
pub mod parse;
pub mod policy_decision;
pub mod response;
pub mod scalar;
pub mod verdict;
