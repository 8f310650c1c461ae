//! Advice tells a user what to do about a problem. The command is separate from the prose, so that it can be
//! pasted, offered for copying, and run by tests.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Each field may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Advice {
    /// The advice as text.
    pub explanation: String,
    /// A shell command without placeholders. It fixes the problem, or shows its cause.
    pub command: String,
    /// The loss that the command causes.
    pub gives_up: String,
}

impl Advice {
    pub fn new(explanation: impl Into<String>, command: impl Into<String>) -> Advice {
        Advice {
            explanation: explanation.into(),
            command: command.into(),
            gives_up: String::new(),
        }
    }

    /// Advice whose command needs no explanation.
    pub fn run(command: impl Into<String>) -> Advice {
        Advice::new("", command)
    }

    pub fn giving_up(self, loss: impl Into<String>) -> Advice {
        Advice {
            gives_up: loss.into(),
            ..self
        }
    }

    pub fn is_empty(&self) -> bool {
        self.explanation.is_empty() && self.command.is_empty()
    }

    /// Formats the advice for a terminal. The command has its own line, after the warning about its loss.
    pub fn lines(&self, indent: &str) -> Vec<String> {
        let parts = [
            ("fix", &self.explanation),
            ("gives up", &self.gives_up),
            ("run", &self.command),
        ];
        let parts = parts.into_iter().filter(|(_, text)| !text.is_empty());
        parts
            .map(|(title, text)| format!("{indent}{title}: {text}"))
            .collect()
    }
}

/// Formats the advice as a part of a sentence that ends with the command.
impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.explanation)?;
        if !self.gives_up.is_empty() {
            write!(f, ", and give up {}", self.gives_up)?;
        }
        if !self.explanation.is_empty() && !self.command.is_empty() {
            f.write_str(": ")?;
        }
        f.write_str(&self.command)
    }
}

/// A plain text is an explanation, never a command.
impl From<String> for Advice {
    fn from(explanation: String) -> Advice {
        Advice::new(explanation, "")
    }
}

impl From<&String> for Advice {
    fn from(explanation: &String) -> Advice {
        Advice::new(explanation, "")
    }
}

impl From<&str> for Advice {
    fn from(explanation: &str) -> Advice {
        Advice::new(explanation, "")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_comes_last_and_alone() {
        let advice = Advice::new("remove it", "docker node rm n3").giving_up("its data");
        assert_eq!(
            advice.lines(" "),
            [
                " fix: remove it",
                " gives up: its data",
                " run: docker node rm n3"
            ]
        );
        assert_eq!(
            advice.to_string(),
            "remove it, and give up its data: docker node rm n3"
        );
        assert_eq!(Advice::run("skep doctor").to_string(), "skep doctor");
        assert_eq!(Advice::from("wait").lines(""), ["fix: wait"]);
    }
}
