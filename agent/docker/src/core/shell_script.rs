//! Lists the commands of a shell script without running it. Leaves out the branches that its variables and
//! arguments rule out. All other branches count as taken.

mod flow;
#[cfg(test)]
pub mod tests;
mod variables;

use std::mem::take;

use flow::{Flow, Link};
pub use variables::{UNKNOWN, Variables};

/// The commands that can change any variable or argument.
const TAINTING: [&str; 9] = [
    ".", "declare", "eval", "for", "getopts", "read", "shift", "source", "unset",
];

/// A program and its arguments, after expansion.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Command {
    pub words: Vec<String>,
    pub variables: Variables,
    /// The file that the command's output goes to.
    pub output: Option<String>,
    /// The command's here-document. Each `$` in it is [`UNKNOWN`].
    pub input: String,
}

impl Command {
    /// Returns a command with other words, and the same variables.
    pub fn with_words(&self, words: &[String]) -> Command {
        Command {
            words: words.to_vec(),
            variables: self.variables.clone(),
            ..Command::default()
        }
    }
}

/// Returns the commands in their order. `arguments` are the script's `$1`, `$2` and so on.
///
/// A hostile script can expand to any size. So each byte of work is taken from `budget`, and the list ends when that
/// is 0.
pub fn commands(
    script: &str,
    arguments: &[String],
    variables: &Variables,
    budget: &mut usize,
) -> Vec<Command> {
    *budget = budget.saturating_sub(script.len() + variables.size());
    let mut parser = Parser {
        rest: script,
        arguments,
        variables: variables.clone(),
        budget: *budget,
        ..Parser::default()
    };
    while let Some(character) = parser.next() {
        parser.read(character);
    }
    parser.end_command(Link::Sequence);
    *budget = parser.budget;
    parser.commands
}

/// Splits `NAME=VALUE`.
pub fn assignment(word: &str) -> Option<(&str, &str)> {
    let is_name = |name: &str| !name.is_empty() && name.chars().all(is_name_character);
    word.split_once('=').filter(|(name, _)| is_name(name))
}

fn is_name_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// The meaning of the next word.
#[derive(Default)]
enum Expect {
    #[default]
    Argument,
    Ignored,
    Output,
    HereDocument,
}

#[derive(Default)]
struct Parser<'a> {
    rest: &'a str,
    arguments: &'a [String],
    variables: Variables,
    commands: Vec<Command>,
    words: Vec<String>,
    /// `None` between two words. Quotes can make an empty word.
    word: Option<String>,
    expect: Expect,
    /// The line that ends the here-document which follows the current line.
    delimiter: Option<String>,
    output: Option<String>,
    /// Whether the current command's words rest on a guess.
    has_guess: bool,
    /// Whether the words are the patterns of a `case`.
    is_in_patterns: bool,
    flow: Flow,
    budget: usize,
}

impl<'a> Parser<'a> {
    fn next(&mut self) -> Option<char> {
        let character = self.rest.chars().next().filter(|_| self.budget > 0)?;
        self.rest = &self.rest[character.len_utf8()..];
        Some(character)
    }

    fn skip(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// Returns the text before `end`, and skips both.
    fn until(&mut self, end: char) -> &'a str {
        let (text, rest) = self.rest.split_once(end).unwrap_or((self.rest, ""));
        self.rest = rest;
        text
    }

    /// Like [`Self::until`], for the bracket that closes an `open` which was just read.
    fn until_closed(&mut self, open: char, close: char) -> &'a str {
        let mut depth = 1;
        let end = self.rest.find(|character| {
            depth += i32::from(character == open) - i32::from(character == close);
            depth == 0
        });
        let (text, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        self.rest = rest.get(1..).unwrap_or_default();
        text
    }

    fn push(&mut self, text: &str) {
        self.budget = self.budget.saturating_sub(text.len() + size_of::<String>());
        self.word.get_or_insert_default().push_str(text);
    }

    fn push_character(&mut self, character: char) {
        self.word.get_or_insert_default().push(character);
    }

    fn read(&mut self, character: char) {
        match character {
            ' ' | '\t' | '\r' => self.end_word(),
            '#' if self.word.is_none() => {
                self.until('\n');
                self.end_line();
            }
            '\n' => self.end_line(),
            '|' | '(' if self.is_in_patterns => self.end_word(),
            '&' if self.skip("&") => self.end_command(Link::And),
            '|' if self.skip("|") => self.end_command(Link::Or),
            ';' if self.skip(";") => {
                self.end_command(Link::Sequence);
                self.is_in_patterns = true;
            }
            ';' | '&' | '|' => self.end_command(Link::Sequence),
            '(' | ')' => self.read_parenthesis(character),
            '<' | '>' => self.read_redirection(character),
            '\'' => {
                let text = self.until('\'');
                self.push(text);
            }
            '"' => self.read_quoted(),
            _ => self.read_text(character, false),
        }
    }

    fn read_quoted(&mut self) {
        // Without arguments, these make no word at all.
        if self.arguments.is_empty() && (self.skip("$@\"") || self.skip("${@}\"")) {
            self.has_guess = true;
            return;
        }
        self.push("");
        while let Some(character) = self.next().filter(|character| *character != '"') {
            self.read_text(character, true);
        }
    }

    fn read_text(&mut self, character: char, is_quoted: bool) {
        match character {
            '\\' => match self.next() {
                Some('\n') | None => {}
                Some(kept) if is_quoted && !"$`\"\\".contains(kept) => self.push(&format!("\\{kept}")),
                Some(escaped) => self.push_character(escaped),
            },
            '`' => {
                let command = self.until('`');
                self.push_output(command);
            }
            '$' if self.skip("(") => {
                let command = self.until_closed('(', ')');
                self.push_output(command);
            }
            '$' if self.skip("@") || self.skip("*") || self.skip("{@}") => {
                self.has_guess = true;
                self.push_words(self.arguments);
            }
            '$' => {
                let value = self.read_variable();
                let is_assigned = self.word.as_deref().and_then(assignment).is_some();
                match is_quoted
                    || is_assigned
                    || matches!(self.words.first().map(String::as_str), Some("[[" | "case"))
                {
                    true => self.push(&value),
                    false => self.push_words(&Vec::from_iter(value.split_whitespace())),
                }
            }
            _ => self.push_character(character),
        }
    }

    fn push_output(&mut self, command: &str) {
        let output = match Vec::from_iter(command.split_whitespace())[..] {
            ["hostname"] => self.variables.get("HOSTNAME").map(str::to_string),
            // The program may be missing, so only its name is known.
            ["which", program] | ["command", "-v", program] => Some(format!("{UNKNOWN}/{program}")),
            _ => None,
        };
        self.push(&output.unwrap_or_else(|| UNKNOWN.to_string()));
    }

    fn push_words(&mut self, words: &[impl AsRef<str>]) {
        for (index, word) in words.iter().enumerate() {
            if index > 0 {
                self.end_word();
            }
            self.push(word.as_ref());
        }
    }

    /// Expands what follows a `$`: `NAME`, `{NAME}`, `{NAME:-DEFAULT}` or `{NAME:+ALTERNATIVE}`.
    fn read_variable(&mut self) -> String {
        let has_braces = self.skip("{");
        let text = match has_braces {
            true => self.until_closed('{', '}'),
            false => self.rest,
        };
        let (name, rest) = text.split_at(text.find(|one| !is_name_character(one)).unwrap_or(text.len()));
        if !has_braces {
            self.rest = rest;
        }
        let (value, is_certain) = match name.parse::<usize>() {
            Ok(1..) if self.flow.is_in_function() => (None, false),
            Ok(number @ 1..) => (
                self.arguments.get(number - 1).map(String::as_str),
                !self.variables.is_tainted,
            ),
            _ => (self.variables.get(name), self.variables.is_certain(name)),
        };
        self.has_guess |= !is_certain;
        let operation = if has_braces { rest } else { "" };
        let value = value.filter(|value| !value.is_empty() || !operation.starts_with(':'));
        let operation = operation.trim_start_matches(':');
        let operator = operation.chars().next();
        let expanded = match (operator, value) {
            (None | Some('-' | '=' | '?'), Some(value)) => value.to_string(),
            (None | Some('+'), None) if is_certain => String::new(),
            // A nested expansion in braces could be nested without limit.
            (Some('-' | '=' | '+'), _) if !operation.contains("${") => {
                let nested = commands(
                    &format!(": {}", &operation[1..]),
                    self.arguments,
                    &self.variables,
                    &mut self.budget,
                );
                self.has_guess |= operation.contains('$');
                nested
                    .first()
                    .and_then(|command| Some(command.words.get(1..)?.join(" ")))
                    .unwrap_or_default()
            }
            _ => UNKNOWN.to_string(),
        };
        if operator == Some('=') {
            self.variables.guess(name, &expanded);
        }
        expanded
    }

    fn read_parenthesis(&mut self, parenthesis: char) {
        match parenthesis {
            // The name of a function or an array is no command, and neither is an array's content.
            '(' if self.word.is_some() || self.rest.starts_with(')') => {
                let array = self.word.as_deref().and_then(assignment);
                self.flow.is_defining = array.is_none();
                self.variables.is_tainted |= array.is_some();
                self.until_closed('(', ')');
                (self.word, self.words, self.expect) = (None, Vec::new(), Expect::Argument);
            }
            // An `exit` in a subshell does not end the script, so its commands count as uncertain.
            '(' => self.flow.open(None, None),
            _ if self.is_in_patterns => {
                self.end_word();
                self.flow.case_branch(&take(&mut self.words));
                self.is_in_patterns = false;
            }
            _ => {
                self.end_command(Link::Sequence);
                self.flow.close();
            }
        }
    }

    fn read_redirection(&mut self, direction: char) {
        let descriptor = self.word.take_if(|word| word.parse::<u8>().is_ok());
        self.end_word();
        let is_here_document = direction == '<' && !self.skip("<<") && (self.skip("<-") || self.skip("<"));
        self.rest = self.rest.trim_start_matches(['>', '&', '|']);
        self.expect = match direction {
            _ if is_here_document => Expect::HereDocument,
            '>' if descriptor.is_none() => Expect::Output,
            _ => Expect::Ignored,
        };
    }

    fn end_word(&mut self) {
        let Some(word) = self.word.take() else { return };
        match (take(&mut self.expect), &self.words[..]) {
            (Expect::Ignored, _) => {}
            (Expect::Output, _) => self.output = Some(word),
            (Expect::HereDocument, _) => self.delimiter = Some(word),
            (Expect::Argument, [keyword, subject]) if keyword == "case" => {
                let subject = (!take(&mut self.has_guess)).then(|| subject.clone());
                self.flow.open(None, subject);
                (self.words, self.is_in_patterns) = (Vec::new(), true);
            }
            (Expect::Argument, []) if !self.is_in_patterns || word == "esac" => {
                self.is_in_patterns = false;
                if word == "for" {
                    self.flow.open(None, None);
                }
                if word == "function" {
                    (self.flow.is_defining, self.expect) = (true, Expect::Ignored);
                } else if !self.flow.keyword(&word) {
                    self.words.push(word);
                }
            }
            (Expect::Argument, _) => self.words.push(word),
        }
    }

    /// `next` is the operator that follows the command.
    fn end_command(&mut self, next: Link) {
        self.end_word();
        let (words, output, has_guess) = (
            take(&mut self.words),
            self.output.take(),
            take(&mut self.has_guess),
        );
        let runs = self.flow.runs();
        if let Some(program) = words.first() {
            self.flow.finish(&words, !has_guess);
            let is_tainting = TAINTING.contains(&program.as_str())
                || program == "set" && words.iter().any(|word| word == "--")
                || program.contains(UNKNOWN) && assignment(program).is_none();
            self.variables.is_tainted |= is_tainting && runs != Some(false);
        }
        self.flow.link = next;
        if runs == Some(false) {
            return;
        }
        if !words.iter().all(|word| assignment(word).is_some()) {
            self.budget = self.budget.saturating_sub(self.variables.size());
            return self.commands.push(Command {
                words,
                variables: self.variables.clone(),
                output,
                input: String::new(),
            });
        }
        for (name, value) in words.iter().filter_map(|word| assignment(word)) {
            if runs.is_none() || has_guess {
                self.variables.guess(name, value);
            }
            if runs.is_some() {
                self.variables.set(name, value);
            }
        }
    }

    fn end_line(&mut self) {
        self.end_word();
        let count = self.commands.len();
        // A line that ends with `&&` or `||` continues.
        if !self.words.is_empty() {
            self.end_command(Link::Sequence);
        }
        let Some(delimiter) = self.delimiter.take() else {
            return;
        };
        let mut input = String::new();
        while !self.rest.is_empty() {
            let line = self.until('\n');
            if line.trim() == delimiter {
                break;
            }
            input.extend(
                line.chars()
                    .map(|one| if one == '$' { UNKNOWN } else { one })
                    .chain(['\n']),
            );
        }
        if let Some(command) = self.commands.get_mut(count) {
            command.input = input;
        }
    }
}
