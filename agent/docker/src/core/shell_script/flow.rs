//! Follows the branches of a shell script, as far as its variables and arguments decide them.

use super::variables::UNKNOWN;

/// `None` if only the running script knows.
pub type Truth = Option<bool>;

fn and(one: Truth, other: Truth) -> Truth {
    match (one, other) {
        (Some(false), _) | (_, Some(false)) => Some(false),
        _ => one.and(other),
    }
}

fn not(value: Truth) -> Truth {
    value.map(|value| !value)
}

fn or(one: Truth, other: Truth) -> Truth {
    not(and(not(one), not(other)))
}

/// The operator before a command.
#[derive(Clone, Copy, Default)]
pub enum Link {
    #[default]
    Sequence,
    And,
    Or,
}

/// An `if`, a `case`, a loop, a group, a subshell or the body of a function.
struct Block {
    /// Whether the script reaches the block.
    is_entered: Truth,
    /// Whether the current branch runs.
    is_taken: Truth,
    /// Whether the current branch or an earlier one runs.
    was_taken: Truth,
    /// The word that a `case` compares.
    subject: Option<String>,
    is_in_function: bool,
}

#[derive(Default)]
pub struct Flow {
    blocks: Vec<Block>,
    /// Whether the last command has succeeded.
    status: Truth,
    pub link: Link,
    is_negated: bool,
    /// Whether the next group is the body of a function.
    pub is_defining: bool,
    has_exited: bool,
}

impl Flow {
    /// Whether the current command runs.
    pub fn runs(&self) -> Truth {
        let linked = match self.link {
            Link::Sequence => Some(true),
            Link::And => self.status,
            Link::Or => not(self.status),
        };
        let blocks = self
            .blocks
            .last()
            .into_iter()
            .map(|block| and(block.is_entered, block.is_taken));
        blocks.fold(and(linked, Some(!self.has_exited)), and)
    }

    pub fn is_in_function(&self) -> bool {
        self.blocks.last().is_some_and(|block| block.is_in_function)
    }

    /// Opens a block. `subject` is the word of a `case`, if that is known.
    pub fn open(&mut self, is_taken: Truth, subject: Option<String>) {
        let is_function = std::mem::take(&mut self.is_defining);
        let is_entered = self.runs();
        self.blocks.push(Block {
            is_entered,
            is_taken: is_taken.filter(|_| !is_function),
            was_taken: Some(false),
            subject,
            is_in_function: is_function || self.is_in_function(),
        });
        self.link = Link::Sequence;
    }

    pub fn close(&mut self) {
        self.blocks.pop();
        (self.status, self.link) = (None, Link::Sequence);
    }

    /// Handles the first word of a command. Returns false if it is no keyword.
    pub fn keyword(&mut self, word: &str) -> bool {
        match word {
            "if" | "{" => self.open(Some(true), None),
            "while" | "until" => self.open(None, None),
            "then" => self.branch(self.status),
            "elif" | "else" => {
                if let Some(block) = self.blocks.last_mut() {
                    block.is_taken = not(block.was_taken);
                }
            }
            "fi" | "done" | "esac" | "}" => self.close(),
            "!" => self.is_negated = true,
            "do" | "export" | "local" | "readonly" => {}
            _ => return false,
        }
        true
    }

    /// Begins the branch of a `case` that has these patterns.
    pub fn case_branch(&mut self, patterns: &[String]) {
        let subject = self.blocks.last().and_then(|block| block.subject.as_deref());
        let results = patterns.iter().map(|pattern| match pattern.as_str() {
            "*" => Some(true),
            _ => matches(subject?, pattern),
        });
        self.branch(results.fold(Some(false), or));
    }

    fn branch(&mut self, condition: Truth) {
        if let Some(block) = self.blocks.last_mut() {
            block.is_taken = and(not(block.was_taken), condition);
            block.was_taken = or(block.was_taken, condition);
        }
    }

    /// Records a command's effect. `is_certain` is false if its words rest on a guess.
    pub fn finish(&mut self, words: &[String], is_certain: bool) {
        let words = Vec::from_iter(words.iter().map(String::as_str));
        self.has_exited |= self.runs() == Some(true) && matches!(words[..], ["exit", ..] | ["exec", _, ..]);
        let status = match words[..] {
            ["[", ref operands @ .., "]"] | ["[[", ref operands @ .., "]]"] | ["test", ref operands @ ..] => {
                test(operands)
            }
            _ => None,
        };
        let is_negated = std::mem::take(&mut self.is_negated);
        let status = status.filter(|_| is_certain).map(|status| status != is_negated);
        self.status = match self.link {
            Link::Sequence => status,
            Link::And => and(self.status, status),
            Link::Or => or(self.status, status),
        };
    }
}

fn test(operands: &[&str]) -> Truth {
    match *operands {
        _ if operands.iter().any(|operand| operand.contains(UNKNOWN)) => None,
        [] => Some(false),
        [text] | ["-n", text] => Some(!text.is_empty()),
        ["-z", text] => Some(text.is_empty()),
        [text, "=" | "==", pattern] => matches(text, pattern),
        [text, "!=", pattern] => not(matches(text, pattern)),
        ["!", ref rest @ ..] => not(test(rest)),
        _ => None,
    }
}

/// Knows the result only for a pattern without wildcards.
fn matches(text: &str, pattern: &str) -> Truth {
    (!text.contains(UNKNOWN) && !pattern.contains(['*', '?', '[', UNKNOWN])).then(|| text == pattern)
}
