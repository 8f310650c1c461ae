//! Rewrites addresses and ports (NAT) in a packet, or in the packet that an ICMP error quotes, and corrects
//! the checksums.
//!
//! Checksums are only updated, never recomputed, because packets between veths have no checksum yet
//! (CHECKSUM_PARTIAL), and large packets are segmented later.

use crate::family::Ip;
use crate::headers::{FORM_ERROR, FORM_LATER_FRAGMENT, Headers, TCP, Tuple, UDP};
use crate::packet::{AccessError, Packet};

/// Rewrites the packet's tuple from `headers.tuple` to `to`.
#[inline(always)]
pub fn translate<A: Ip, P: Packet>(
    packet: &mut P,
    headers: &Headers<A>,
    to: &Tuple<A>,
) -> Result<(), AccessError> {
    if headers.form == FORM_ERROR {
        return translate_error(packet, headers, to);
    }
    let from = &headers.tuple;
    // A later fragment has no transport header. The checksum is updated in the first fragment.
    let l4 = if headers.form == FORM_LATER_FRAGMENT {
        None
    } else {
        checksum_field(headers)
    };
    let udp = headers.protocol == UDP;
    if from.source_be != to.source_be {
        if let Some(field) = l4 {
            A::replace_sum(packet, field, &from.source_be, &to.source_be, udp)?;
        }
        A::replace(packet, A::SOURCE, &from.source_be, &to.source_be)?;
    }
    if from.destination_be != to.destination_be {
        if let Some(field) = l4 {
            A::replace_sum(packet, field, &from.destination_be, &to.destination_be, udp)?;
        }
        A::replace(packet, A::DESTINATION, &from.destination_be, &to.destination_be)?;
    }
    let Some(field) = l4 else { return Ok(()) };
    let ports = headers.l4 as usize;
    if from.source_port_be != to.source_port_be {
        packet.replace_l4_word(field, from.source_port_be, to.source_port_be, udp)?;
        packet.store(ports, &to.source_port_be.to_ne_bytes())?;
    }
    if from.destination_port_be != to.destination_port_be {
        packet.replace_l4_word(field, from.destination_port_be, to.destination_port_be, udp)?;
        packet.store(ports + 2, &to.destination_port_be.to_ne_bytes())?;
    }
    Ok(())
}

#[inline(always)]
fn checksum_field<A: Ip>(headers: &Headers<A>) -> Option<usize> {
    match headers.protocol {
        TCP => Some(headers.l4 as usize + 16),
        UDP => Some(headers.l4 as usize + 6),
        _ => None,
    }
}

/// Translates an ICMP error. The packet that the error quotes travelled in the opposite direction, so the
/// quoted source is the flow's destination. The quoted transport checksum is not updated, because the quoted
/// packet may be truncated and receivers do not verify its checksum.
#[inline(always)]
fn translate_error<A: Ip, P: Packet>(
    packet: &mut P,
    headers: &Headers<A>,
    to: &Tuple<A>,
) -> Result<(), AccessError> {
    let from = &headers.tuple;
    let icmp_checksum = headers.l4 as usize + 2;
    // Translate the error's source address only if it is the flow's source. If a router sent the error, the
    // router's address stays.
    if headers.source_be == from.source_be && from.source_be != to.source_be {
        if A::ICMP_COVERS_ADDRESSES {
            A::replace_sum(packet, icmp_checksum, &from.source_be, &to.source_be, false)?;
        }
        A::replace(packet, A::SOURCE, &from.source_be, &to.source_be)?;
    }
    let inner = headers.l4 as usize + 8;
    let old = &from.destination_be;
    let new = &to.destination_be;
    if old != new {
        if A::ICMP_COVERS_ADDRESSES {
            A::replace_sum(packet, icmp_checksum, old, new, false)?;
        }
        A::replace(packet, A::DESTINATION, old, new)?;
        A::replace_quoted(packet, icmp_checksum, inner, A::SOURCE, old, new)?;
    }
    let old = &from.source_be;
    let new = &to.source_be;
    if old != new {
        A::replace_quoted(packet, icmp_checksum, inner, A::DESTINATION, old, new)?;
    }
    let ports = inner + headers.embedded_header as usize;
    if from.destination_port_be != to.destination_port_be {
        packet.replace_l4_word(
            icmp_checksum,
            from.destination_port_be,
            to.destination_port_be,
            false,
        )?;
        packet.store(ports, &to.destination_port_be.to_ne_bytes())?;
    }
    if from.source_port_be != to.source_port_be {
        packet.replace_l4_word(icmp_checksum, from.source_port_be, to.source_port_be, false)?;
        packet.store(ports + 2, &to.source_port_be.to_ne_bytes())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
