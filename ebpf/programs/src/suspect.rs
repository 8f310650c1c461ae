//! Detects packets that are always invalid, such as packets from or to a loopback address. Other examples are a multicast source,
//! equal source and destination, and fragments that overwrite the TCP header. `bin/datapath/container.rs` checks for forged source
//! addresses.

use skep_ebpf_common::DropReason;

use crate::family::Ip;
use crate::headers::{FORM_OVERLAPPING, Headers};

/// Why the packet is nobody's, whoever sent it; `None`: nothing is wrong with it as far as it tells itself.
#[inline(always)]
pub fn suspicion<A: Ip>(headers: &Headers<A>) -> Option<DropReason> {
    if headers.form == FORM_OVERLAPPING {
        return Some(DropReason::OverlappingFragment);
    }
    let (source, destination) = (headers.source_be, headers.destination_be);
    if source.is_of_one_host() || destination.is_of_one_host() || source.is_of_many() {
        return Some(DropReason::Martian);
    }
    if source == destination {
        return Some(DropReason::Land);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_honest_goes_on() {
        let packet = |source: [u8; 4], destination: [u8; 4]| Headers {
            source_be: u32::from_ne_bytes(source),
            destination_be: u32::from_ne_bytes(destination),
            ..Headers::default()
        };
        let (a, b) = ([10, 0, 1, 2], [10, 0, 1, 3]);
        assert_eq!(suspicion(&packet(a, b)), None);
        assert_eq!(suspicion(&packet(a, [224, 0, 0, 1])), None);
        assert_eq!(suspicion(&packet(a, a)), Some(DropReason::Land));
        for martian in [[0; 4], [127, 0, 0, 1], [224, 0, 0, 1], [255; 4]] {
            assert_eq!(
                suspicion(&packet(martian, b)),
                Some(DropReason::Martian),
                "{martian:?}"
            );
        }
        for martian in [[0; 4], [127, 0, 0, 1]] {
            assert_eq!(
                suspicion(&packet(a, martian)),
                Some(DropReason::Martian),
                "{martian:?}"
            );
        }
        let overlapping = Headers {
            form: FORM_OVERLAPPING,
            ..packet(a, b)
        };
        assert_eq!(suspicion(&overlapping), Some(DropReason::OverlappingFragment));
    }
}
