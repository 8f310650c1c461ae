//! Parses nftables events to detect that another program changed Skep's table, or removed rules for Skep's
//! interfaces from other tables. `nft flush ruleset`, `firewall-cmd --reload` and loading a saved ruleset do that.
//! `io/watcher.rs` reacts to such a loss. A new rule in `DOCKER-USER`, or a new jump to it, counts as a loss,
//! because Skep's own rules must then be added or moved.
//!
//! Constants are from Linux include/uapi/linux/netfilter/nf_tables.h. Messages follow netlink(7); each has a
//! four-byte `nfgenmsg`.

use netlink_packet_core::NLA_HEADER_SIZE;

use crate::core::netlink_message::split;
use crate::core::nft_syntax::delete_table;
use crate::firewall::core::iptables_rules::Chain;
use crate::firewall::core::ruleset::TABLE;
use crate::links::core::interfaces::NAME_PREFIX;

/// The subsystem id NFNL_SUBSYS_NFTABLES, shifted into the upper byte of a message's type.
const NFTABLES: u16 = 10 << 8;
const NEW_TABLE: u16 = NFTABLES;
const DELETED_TABLE: u16 = NFTABLES | 2;
const NEW_CHAIN: u16 = NFTABLES | 3;
const DELETED_CHAIN: u16 = NFTABLES | 5;
const NEW_RULE: u16 = NFTABLES | 6;
const DELETED_RULE: u16 = NFTABLES | 8;
/// The message type that ends a transaction.
const NEW_GENERATION: u16 = NFTABLES | 15;
/// The offset of the table's name in a message's payload. The name follows `nfgenmsg` and the first attribute's
/// header.
const NAME_OFFSET: usize = 4 + NLA_HEADER_SIZE;
/// The name of firewalld's table. When this table is created, firewalld has just started and does not know
/// Skep's interfaces yet.
const FIREWALLD_TABLE: &str = "firewalld";

/// A table that exists only within Skep's own transactions. So no saved ruleset has it.
const OWN_TRANSACTION_TABLE: &str = "skep_update";

/// Adds the commands by which [`RuleLossDetector`] recognizes Skep's own update of its table. They stand at
/// both ends, because the kernel drops events when a socket's buffer is full.
pub fn mark_as_own(script: &str) -> String {
    let mark = delete_table(&format!("inet {OWN_TRANSACTION_TABLE}"));
    format!("{mark}{script}{mark}")
}

/// The parts of Skep's firewall that another program's transaction has changed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Loss {
    /// Skep's table is missing or changed.
    pub table: bool,
    /// Skep's rules in other tables must be added or moved.
    pub rules: bool,
}

/// Follows the current nftables transaction.
#[derive(Debug, Default)]
pub struct RuleLossDetector {
    loss: Loss,
    is_own: bool,
}

impl RuleLossDetector {
    /// Reads a datagram, and returns the loss of the transactions that it ends.
    pub fn read(&mut self, datagram: &[u8]) -> Loss {
        let mut ended = Loss::default();
        for (kind, message) in messages(datagram) {
            match kind {
                NEW_TABLE if is_for_table(message, OWN_TRANSACTION_TABLE) => self.is_own = true,
                NEW_TABLE | DELETED_TABLE | DELETED_CHAIN | NEW_RULE | DELETED_RULE
                    if is_for_table(message, TABLE) =>
                {
                    self.loss.table = true;
                }
                NEW_TABLE if is_for_table(message, FIREWALLD_TABLE) => self.loss.rules = true,
                DELETED_RULE if mentions_skep_interface(message) => self.loss.rules = true,
                NEW_RULE if mentions_docker_user(message) => self.loss.rules = true,
                NEW_GENERATION => {
                    let Self { loss, is_own } = std::mem::take(self);
                    ended.table |= loss.table && !is_own;
                    ended.rules |= loss.rules;
                }
                _ => {}
            }
        }
        ended
    }
}

/// Whether the datagram reports a new rule, chain or policy in another program's table.
pub fn adds_foreign_rule(datagram: &[u8]) -> bool {
    messages(datagram).any(|(kind, message)| {
        let is_own = is_for_table(message, TABLE) || table_name(message).starts_with(b"skep_");
        matches!(kind, NEW_CHAIN | NEW_RULE) && !is_own
    })
}

/// Returns the type and the payload of each complete message.
fn messages(datagram: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    let complete = split(datagram).map_while(Result::ok);
    complete.map(|message| (message.message_type(), message.payload()))
}

fn table_name(message: &[u8]) -> &[u8] {
    message.get(NAME_OFFSET..).unwrap_or_default()
}

fn is_for_table(message: &[u8], table: &str) -> bool {
    let rest = table_name(message).strip_prefix(table.as_bytes());
    rest.is_some_and(|rest| rest.first() == Some(&0))
}

/// Whether the message is about a rule for Skep's interfaces in another program's table. Skep's own tables
/// are ignored, because Skep replaces all their rules at each change.
fn mentions_skep_interface(message: &[u8]) -> bool {
    let ours = NAME_PREFIX.as_bytes();
    !table_name(message).starts_with(ours)
        && table_name(message)
            .windows(ours.len())
            .any(|window| window == ours)
}

fn mentions_docker_user(message: &[u8]) -> bool {
    let name = Chain::DockerUser.name().as_bytes();
    message.windows(name.len()).any(|window| window == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER_LEN: usize = 16;

    fn message(kind: u16, table: &str) -> Vec<u8> {
        let mut body = vec![1, 0, 0, 0];
        let length = 4 + table.len() as u16 + 1;
        body.extend(length.to_ne_bytes());
        body.extend(1_u16.to_ne_bytes());
        body.extend(table.as_bytes());
        body.push(0);
        let length = (HEADER_LEN + body.len()) as u32;
        let mut message = length.to_ne_bytes().to_vec();
        message.extend(kind.to_ne_bytes());
        message.extend([0; 10]);
        message.extend(body);
        message.resize(message.len().next_multiple_of(4), 0);
        message
    }

    #[test]
    fn table_is_lost_if_another_program_changes_it() {
        let end = message(NEW_GENERATION, "");
        let gone = message(DELETED_TABLE, TABLE);
        let back = message(NEW_TABLE, TABLE);
        let own = message(NEW_TABLE, OWN_TRANSACTION_TABLE);
        let mut detector = RuleLossDetector::default();
        let mut is_lost = |messages: &[&[u8]]| detector.read(&messages.concat()).table;
        assert!(!is_lost(&[&own, &gone, &back, &end]));
        assert!(!is_lost(&[&gone, &back, &own, &end]));
        assert!(is_lost(&[&gone, &back, &end]));
        assert!(is_lost(&[&message(DELETED_RULE, TABLE), &end, &own, &end]));
        // A transaction may span several datagrams, and is reported only once.
        assert!(!is_lost(&[&gone]));
        assert!(is_lost(&[&end]));
        assert!(!is_lost(&[&end]));
        assert!(!is_lost(&[&message(DELETED_TABLE, "skeptic"), &end]));
    }

    #[test]
    fn detects_deleted_skep_rule_in_foreign_table() {
        let end = message(NEW_GENERATION, "");
        let detects = |kind, text: &str| {
            RuleLossDetector::default()
                .read(&[&message(kind, text)[..], &end].concat())
                .rules
        };
        assert!(detects(DELETED_RULE, "filter\0FORWARD\0skep"));
        assert!(!detects(DELETED_RULE, "filter\0FORWARD\0docker0"));
        assert!(!detects(DELETED_RULE, "skep_dns\0first\0skep"));
        assert!(detects(NEW_RULE, "filter\0DOCKER-USER"));
        assert!(!detects(NEW_RULE, "filter\0FORWARD\0skep"));
        assert!(detects(NEW_TABLE, "firewalld"));
        assert!(!detects(NEW_TABLE, "firewalld_policy_drop"));
    }

    #[test]
    fn only_new_rules_of_other_programs_are_foreign() {
        let own = [message(NEW_RULE, "skep_dns"), message(DELETED_RULE, "crowdsec")].concat();
        assert!(!adds_foreign_rule(&own));
        assert!(adds_foreign_rule(&message(NEW_CHAIN, "skeptic")));
        assert!(adds_foreign_rule(&[own, message(NEW_RULE, "crowdsec")].concat()));
    }

    #[test]
    fn truncated_message_is_ignored() {
        let complete = message(DELETED_TABLE, TABLE);
        for length in 0..complete.len() - 4 {
            let mut losses = RuleLossDetector::default();
            assert!(!losses.read(&complete[..length]).table, "{length}");
            assert!(!losses.read(&message(NEW_GENERATION, "")).table, "{length}");
        }
        assert!(!RuleLossDetector::default().read(&[0; 64]).table);
    }
}
