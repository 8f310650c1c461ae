//! The chains that read the marks of the eBPF programs, before the administrator's rules can overwrite them.
//! `CONNMARK --restore-mark` does that on hosts with several uplinks or a VPN.
//!
//! Most marks matter only after conntrack. Until then they are kept in the packet's priority, which no rule
//! has a reason to change before routing. The administrator's rules see no mark, as in Swarm.

use skep_ebpf_loader::{CONFINED_MARK, CONFINED_SENDER_MARK, REPLY_ONLY_MARK, SOURCE_PORT_MARK};

use crate::core::netfilter::{
    CONFINED_LABEL, PREROUTING_AFTER_CONNTRACK, PREROUTING_FIRST, SOURCE_PORT_ZONE,
};

/// Returns the chains. They jump to `skep_confined_bridges` (`access/core/confined_bridges.rs`) and to
/// `skep_confined_remote` (`confined_host_ports.rs`), which may go on to `skep_confine`.
pub fn chains() -> String {
    let save = |mark: u32| format!("\t\tmeta mark {mark:#x} meta priority set {mark:#x} meta mark set 0\n");
    let saves = [REPLY_ONLY_MARK, CONFINED_MARK, CONFINED_SENDER_MARK]
        .map(save)
        .concat();
    // An ICMP error has the state `related`, and the labels of the connection that it quotes.
    format!(
        "\tchain skep_save_marks {{
\t\t{PREROUTING_FIRST}
\t\tmeta mark {SOURCE_PORT_MARK:#x} ct original zone set {SOURCE_PORT_ZONE} meta mark set 0
{saves}\t}}
\tchain skep_confine {{
\t\tct state new,established ct direction original ct label set {CONFINED_LABEL}
\t}}
\tchain skep_apply_marks {{
\t\t{PREROUTING_AFTER_CONNTRACK}
\t\tmeta priority {REPLY_ONLY_MARK:#x} ct direction reply accept
\t\tmeta priority {REPLY_ONLY_MARK:#x} counter drop
\t\tmeta priority {CONFINED_MARK:#x} goto skep_confine
\t\tmeta priority {CONFINED_SENDER_MARK:#x} goto skep_confined_bridges
\t\tct state new goto skep_confined_remote
\t}}
"
    )
}
