//! Marks the ports whose packets need a search in the flow tables. A search that finds nothing costs four
//! hash lookups, and a mark costs one array read.
//!
//! Marks are never cleared, because a needless one only costs the search. Each port has a whole byte, so that
//! CPUs do not overwrite each other's marks.

use aya_ebpf::maps::Array;
use skep_ebpf_programs::headers::UDP;

use crate::maps::{COLLISION_PORTS, VIP_PORTS};
use crate::shared::{Shared, SharedMap};

/// A port's byte in one of the maps.
pub struct Mark(Option<&'static Shared<u8>>);

impl Mark {
    /// The mark of a TCP client port that has had a collision (`port_collisions.rs`).
    #[inline(always)]
    pub fn collision(port_be: u16) -> Self {
        Self::at(&COLLISION_PORTS, 0, port_be)
    }

    /// The mark of a server port that a flow to a VIP has had. It is set before the flow is stored.
    #[inline(always)]
    pub fn vip_port(protocol: u8, port_be: u16) -> Self {
        Self::at(&VIP_PORTS, u32::from(protocol == UDP) << 8, port_be)
    }

    #[inline(always)]
    fn at(map: &Array<[u8; 256]>, first_row: u32, port_be: u16) -> Self {
        let row = map.shared(first_row | u32::from(port_be >> 8));
        Self(row.and_then(|row| row.elements().get(usize::from(port_be & 0xff))))
    }

    #[inline(always)]
    pub fn is_set(&self) -> bool {
        self.0.is_some_and(|mark| mark.get() != 0)
    }

    #[inline(always)]
    pub fn set(self) {
        if let Some(mark) = self.0 {
            mark.ensure(1);
        }
    }
}
