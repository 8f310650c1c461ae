//! Reads and changes a flow in its table. The packets of its two directions do that on different CPUs.

use skep_ebpf_common::flow_state::is_closed;
use skep_ebpf_common::{Address, FlowValue};

use crate::family::Family;
use crate::shared::{Shared, field};

pub type Flow = Shared<FlowValue>;

impl Flow {
    /// The original destination.
    #[inline(always)]
    pub fn dialed<A: Family>(&self) -> A {
        A::of(&field!(self.dialed).get())
    }

    /// The translated destination.
    #[inline(always)]
    pub fn task<A: Family>(&self) -> A {
        A::of(&field!(self.task).get())
    }

    /// Makes the flow translate nothing. Its key stays in use until it expires.
    #[inline(always)]
    pub fn disable(&self) {
        field!(self.task).set(Address::default());
    }

    #[inline(always)]
    pub fn is_disabled(&self) -> bool {
        field!(self.task).get().is_none()
    }

    /// The client's real port, before SNAT.
    #[inline(always)]
    pub fn client_port(&self, key_port_be: u16) -> u16 {
        match field!(self.client_port_be).get() {
            0 => key_port_be,
            port_be => port_be,
        }
    }

    #[inline(always)]
    pub fn is_closed(&self) -> bool {
        is_closed(&self.state())
    }

    /// Copies the field in which a flow of network policy stores its decision.
    #[inline(always)]
    pub fn decision(&self) -> FlowValue {
        FlowValue {
            dialed: field!(self.dialed).get(),
            ..FlowValue::default()
        }
    }

    #[inline(always)]
    pub fn set_decision(&self, generation: u32, pattern: u64) {
        let mut value = FlowValue::default();
        value.set_decision(generation, pattern);
        field!(self.dialed).set(value.dialed);
    }

    /// Copies the fields that `flow_state.rs` reads. The others are zero.
    #[inline(always)]
    pub fn state(&self) -> FlowValue {
        FlowValue {
            forward: field!(self.forward).get(),
            reverse: field!(self.reverse).get(),
            flags: field!(self.flags).get(),
            client_end: field!(self.client_end).get(),
            sequence: field!(self.sequence).get(),
            ..FlowValue::default()
        }
    }

    /// Changes the [`Self::state`]. Writes only the fields that differ, so that the other direction's
    /// changes stay.
    #[inline(always)]
    pub fn update_state<R>(&self, change: impl FnOnce(&mut FlowValue) -> R) -> R {
        let before = self.state();
        let mut after = before;
        let result = change(&mut after);
        macro_rules! write_back {
            ($($name:ident),+) => {$(
                if after.$name != before.$name {
                    field!(self.$name).set(after.$name);
                }
            )+};
        }
        write_back!(forward, reverse, client_end, sequence);
        result
    }
}
