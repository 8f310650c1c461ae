//! Notes that tell users what a migration loses, changes or leaves uncertain. A note names objects, but never
//! contains secret data.

use std::collections::BTreeSet;
use std::fmt;

use skep_migrate_common::loss::Loss;

/// Something that is lost or uncertain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    pub kind: Loss,
    pub text: String,
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}] {}", self.kind.name(), self.text)
    }
}

pub fn lines(notes: &[Note]) -> Vec<String> {
    notes.iter().map(Note::to_string).collect()
}

/// The notes of one migration. Each note begins with its subject, such as `service web: ...`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notes {
    /// The objects and settings that are not migrated.
    pub left_behind: Vec<Note>,
    /// The reasons why the result may differ from what ran: damaged files, unconfirmed changes, unfinished
    /// updates.
    pub uncertainties: Vec<Note>,
    /// The things that are migrated but behave differently.
    pub differences: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("something is listed as UNCERTAIN or LEFT BEHIND: fix that, or add --accept-loss {0}")]
pub struct NotAccepted(String);

impl Notes {
    pub fn add_loss(&mut self, kind: Loss, text: impl Into<String>) {
        let text = text.into();
        self.left_behind.push(Note { kind, text });
    }

    pub fn add_uncertainty(&mut self, kind: Loss, text: impl Into<String>) {
        let text = text.into();
        self.uncertainties.push(Note { kind, text });
    }

    /// # Errors
    /// Something is lost or uncertain, and its kind is not in `accepted`.
    pub fn check(&self, accepted: &[Loss]) -> Result<(), NotAccepted> {
        let kinds = self
            .left_behind
            .iter()
            .chain(&self.uncertainties)
            .map(|note| note.kind);
        let unaccepted: BTreeSet<Loss> = kinds.filter(|kind| !accepted.contains(kind)).collect();
        match unaccepted.is_empty() {
            true => Ok(()),
            false => Err(NotAccepted(
                Vec::from_iter(unaccepted.into_iter().map(Loss::name)).join(","),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepting_one_kind_of_loss_accepts_no_other() {
        let mut notes = Notes::default();
        notes.add_loss(Loss::Containers, "container a");
        notes.add_loss(Loss::Services, "service b");
        notes.add_uncertainty(Loss::Data, "service c");
        let containers = "containers".parse().unwrap();
        assert_eq!(
            notes.check(&[containers]),
            Err(NotAccepted("services,data".into()))
        );
        assert_eq!(notes.check(&[containers, Loss::Services, Loss::Data]), Ok(()));
        assert!("all".parse::<Loss>().is_err());
    }
}
