//! Checks that the user has accepted what a migration would open or lose.

use anyhow::ensure;
use skep_migrate_common::command::ConsentOptions;

use crate::core::translate::Translation;

/// Fails if the migration would open ports or lose something, and the options do not allow that.
pub fn check_consent(consent: &ConsentOptions, translated: &Translation) -> anyhow::Result<()> {
    ensure!(
        translated.firewall.unresolved.is_empty(),
        "the migration would bypass rules in DOCKER-USER, or cut off IPv6 clients: use --allow to specify who may connect to the services that the plan lists as UNRESOLVED"
    );
    Ok(translated.notes.check(&consent.accept_loss)?)
}
