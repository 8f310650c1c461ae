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
    /// A shell command without placeholders. It fixes the problem, or shows its cause. It must be harmless,
    /// because users run it first, and often without reading.
    pub command: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_resort: Option<Box<LastResort>>,
}

/// A command that ends a problem by giving something up.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LastResort {
    /// When the command applies and what it does, such as "if n3 is lost for good, remove it".
    pub when: String,
    /// The loss that the command causes.
    pub gives_up: String,
    /// A shell command without placeholders.
    pub command: String,
}

impl Advice {
    pub fn new(explanation: impl Into<String>, command: impl Into<String>) -> Advice {
        Advice {
            explanation: explanation.into(),
            command: command.into(),
            last_resort: None,
        }
    }

    /// Advice whose command needs no explanation.
    pub fn run(command: impl Into<String>) -> Advice {
        Advice::new("", command)
    }

    /// Adds a [`LastResort`].
    pub fn or_last_resort(
        self,
        when: impl Into<String>,
        gives_up: impl Into<String>,
        command: impl Into<String>,
    ) -> Advice {
        let last_resort = LastResort {
            when: when.into(),
            gives_up: gives_up.into(),
            command: command.into(),
        };
        Advice {
            last_resort: Some(Box::new(last_resort)),
            ..self
        }
    }

    pub fn is_empty(&self) -> bool {
        *self == Advice::default()
    }

    /// Formats the advice for a terminal. Each command has its own line. The last resort's command follows its
    /// condition and its loss.
    pub fn lines(&self, indent: &str) -> Vec<String> {
        let mut parts = vec![("fix", &self.explanation), ("run", &self.command)];
        if let Some(last) = &self.last_resort {
            parts.extend([
                ("last resort", &last.when),
                ("gives up", &last.gives_up),
                ("then run", &last.command),
            ]);
        }
        let parts = parts.into_iter().filter(|(_, text)| !text.is_empty());
        parts
            .map(|(title, text)| format!("{indent}{title}: {text}"))
            .collect()
    }
}

/// Formats the advice as a part of a sentence that ends with a command.
impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.explanation)?;
        if !self.explanation.is_empty() && !self.command.is_empty() {
            f.write_str(": ")?;
        }
        f.write_str(&self.command)?;
        match &self.last_resort {
            Some(last) => write!(
                f,
                "; or, {}, and give up {}: {}",
                last.when, last.gives_up, last.command
            ),
            None => Ok(()),
        }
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
    fn the_last_resort_comes_last_with_its_condition_and_loss() {
        let advice = Advice::new("start it", "docker node ps n3");
        let advice = advice.or_last_resort("if it is lost, remove it", "its data", "docker node rm n3");
        assert_eq!(
            advice.lines(" "),
            [
                " fix: start it",
                " run: docker node ps n3",
                " last resort: if it is lost, remove it",
                " gives up: its data",
                " then run: docker node rm n3"
            ]
        );
        assert_eq!(
            advice.to_string(),
            "start it: docker node ps n3; or, if it is lost, remove it, and give up its data: docker node rm n3"
        );
        assert_eq!(Advice::run("skep doctor").to_string(), "skep doctor");
        assert_eq!(Advice::from("wait").lines(""), ["fix: wait"]);
    }
}
