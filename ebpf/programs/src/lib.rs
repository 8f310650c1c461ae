//! The logic of the eBPF programs, without the kernel, so that it can be tested anywhere. The programs themselves are in
//! `bin/datapath/`, with one file for each place where packets come in.
//!
//! In reading order: [`packet`] is access to a packet, [`headers`] is what is known about a packet, [`family`] is what IPv4 and IPv6
//! do differently, [`parse`] reads headers, [`checksum`] and [`translate`] change them, [`answer`] and [`neighbour`] build replies,
//! [`suspect`] finds invalid packets, [`mesh`] chooses a task, [`flood`] tells real clients from a SYN flood, [`pace`] chooses the
//! packets for `skep flows`. [`sockets`] is about the node's own sockets, before there is a packet.
#![no_std]

pub mod answer;
pub mod checksum;
pub mod family;
pub mod flood;
pub mod headers;
pub mod mesh;
pub mod neighbour;
pub mod pace;
pub mod packet;
pub mod parse;
pub mod sockets;
pub mod suspect;
pub mod translate;
