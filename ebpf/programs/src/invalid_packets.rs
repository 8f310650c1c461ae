//! Detects packets that are always invalid, such as packets from or to a loopback address. Other examples are
//! a multicast source, equal source and destination, fragments that overwrite the TCP header, and ICMP errors
//! that do not go to the sender of the packet that they quote.
//! `bin/datapath/container.rs` checks for forged source addresses.

use skep_ebpf_common::DropReason;

use crate::family::Ip;
use crate::headers::{FORM_ERROR, FORM_OVERLAPPING, Headers};

/// Returns the drop reason if the headers alone show that the packet is invalid.
#[inline(always)]
pub fn invalid_reason<A: Ip>(headers: &Headers<A>) -> Option<DropReason> {
    if headers.form == FORM_OVERLAPPING {
        return Some(DropReason::OverlappingFragment);
    }
    let source = headers.source_be;
    let destination = headers.destination_be;
    if source.is_host_local() || destination.is_host_local() || source.is_multicast() {
        return Some(DropReason::Martian);
    }
    if source == destination {
        return Some(DropReason::Land);
    }
    // The checks of an error use its quoted packet, but its own destination decides where it goes.
    if headers.form == FORM_ERROR && headers.tuple.destination_be != destination {
        return Some(DropReason::MisdirectedError);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_packets_pass() {
        let packet = |source: [u8; 4], destination: [u8; 4]| Headers {
            source_be: u32::from_ne_bytes(source),
            destination_be: u32::from_ne_bytes(destination),
            ..Headers::default()
        };
        let a = [10, 0, 1, 2];
        let b = [10, 0, 1, 3];
        assert_eq!(invalid_reason(&packet(a, b)), None);
        assert_eq!(invalid_reason(&packet(a, [224, 0, 0, 1])), None);
        assert_eq!(invalid_reason(&packet(a, a)), Some(DropReason::Land));
        for martian in [[0; 4], [127, 0, 0, 1], [224, 0, 0, 1], [255; 4]] {
            assert_eq!(
                invalid_reason(&packet(martian, b)),
                Some(DropReason::Martian),
                "{martian:?}"
            );
        }
        for martian in [[0; 4], [127, 0, 0, 1]] {
            assert_eq!(
                invalid_reason(&packet(a, martian)),
                Some(DropReason::Martian),
                "{martian:?}"
            );
        }
        let overlapping = Headers {
            form: FORM_OVERLAPPING,
            ..packet(a, b)
        };
        assert_eq!(
            invalid_reason(&overlapping),
            Some(DropReason::OverlappingFragment)
        );
        let mut error = Headers {
            form: FORM_ERROR,
            ..packet(a, b)
        };
        assert_eq!(invalid_reason(&error), Some(DropReason::MisdirectedError));
        error.tuple.destination_be = error.destination_be;
        assert_eq!(invalid_reason(&error), None);
    }
}
