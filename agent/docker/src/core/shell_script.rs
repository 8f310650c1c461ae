//! Lists the commands of a shell script without running it. Every branch counts as taken.

use std::collections::BTreeMap;
use std::mem::take;

/// Stands in a word for text that only the running script knows, such as the output of a command.
pub const UNKNOWN: char = '\0';

pub type Variables = BTreeMap<String, String>;

/// A program and its arguments, after expansion.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Command {
    pub words: Vec<String>,
    pub variables: Variables,
}

/// Returns the commands in their order. `arguments` are the script's `$1`, `$2` and so on.
pub fn commands(script: &str, arguments: &[String], variables: &Variables) -> Vec<Command> {
    let mut parser = Parser {
        rest: script,
        arguments,
        variables: variables.clone(),
        ..Parser::default()
    };
    while let Some(character) = parser.next() {
        parser.read(character);
    }
    parser.end_command();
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
    RedirectedFile,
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
    /// The number of commands before the current pipeline.
    pipeline_start: usize,
    open_subshells: usize,
    /// The number of open branches, loops and function bodies.
    open_blocks: usize,
    /// Whether the current command follows `&&` or `||`.
    is_conditional: bool,
}

impl<'a> Parser<'a> {
    fn next(&mut self) -> Option<char> {
        let character = self.rest.chars().next()?;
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
            '&' if self.skip("&") => self.end_pipeline(true),
            '|' if self.skip("|") => self.end_pipeline(true),
            '|' => self.end_command(),
            ';' | '&' => self.end_pipeline(false),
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
                Some(escaped) => self.push_character(escaped),
            },
            '`' => {
                self.until('`');
                self.push_character(UNKNOWN);
            }
            '$' if self.skip("(") => {
                self.until_closed('(', ')');
                self.push_character(UNKNOWN);
            }
            '$' if self.skip("@") || self.skip("*") || self.skip("{@}") => self.push_words(self.arguments),
            '$' => {
                let value = self.read_variable();
                let is_assigned = self.word.as_deref().and_then(assignment).is_some();
                match is_quoted || is_assigned {
                    true => self.push(&value),
                    false => self.push_words(&Vec::from_iter(value.split_whitespace())),
                }
            }
            _ => self.push_character(character),
        }
    }

    fn push_words(&mut self, words: &[impl AsRef<str>]) {
        for (index, word) in words.iter().enumerate() {
            if index > 0 {
                self.end_word();
            }
            self.push(word.as_ref());
        }
    }

    /// Expands what follows a `$`: `NAME`, `{NAME}` or `{NAME:-DEFAULT}`.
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
        let value = match name.parse::<usize>() {
            Ok(number @ 1..) => self.arguments.get(number - 1),
            _ => self.variables.get(name),
        };
        let operation = if has_braces { rest } else { "" };
        let default = operation.trim_start_matches(':').strip_prefix(['-', '=']);
        match (value, default) {
            (Some(value), _) if operation.is_empty() => value.clone(),
            (Some(value), Some(_)) if !value.is_empty() => value.clone(),
            (_, Some(default)) if !default.contains(['$', '`']) => default.replace(['"', '\''], ""),
            _ => UNKNOWN.to_string(),
        }
    }

    fn read_parenthesis(&mut self, parenthesis: char) {
        match parenthesis {
            // The name of a function or an array is no command, and neither is an array's content.
            '(' if self.word.is_some() || self.rest.starts_with(')') => {
                self.until_closed('(', ')');
                (self.word, self.words) = (None, Vec::new());
            }
            '(' => self.open_subshells += 1,
            _ if self.open_subshells > 0 => {
                self.open_subshells -= 1;
                self.end_pipeline(false);
            }
            // The patterns of a `case` look like a pipeline.
            _ => {
                self.end_command();
                self.commands.truncate(self.pipeline_start);
            }
        }
    }

    fn read_redirection(&mut self, direction: char) {
        self.word.take_if(|word| word.parse::<u8>().is_ok());
        self.end_word();
        let is_here_document = direction == '<' && !self.skip("<<") && (self.skip("<-") || self.skip("<"));
        self.rest = self.rest.trim_start_matches(['>', '&', '|']);
        self.expect = match is_here_document {
            true => Expect::HereDocument,
            false => Expect::RedirectedFile,
        };
    }

    fn end_word(&mut self) {
        let Some(word) = self.word.take() else { return };
        match take(&mut self.expect) {
            Expect::RedirectedFile => {}
            Expect::HereDocument => self.delimiter = Some(word),
            Expect::Argument if !self.words.is_empty() => self.words.push(word),
            Expect::Argument => match word.as_str() {
                "if" | "while" | "until" | "{" => self.open_blocks += 1,
                "fi" | "done" | "esac" | "}" => self.open_blocks = self.open_blocks.saturating_sub(1),
                "then" | "elif" | "else" | "do" | "!" | "export" | "local" | "readonly" => {}
                _ => {
                    self.open_blocks += usize::from(word == "for" || word == "case");
                    self.words.push(word);
                }
            },
        }
    }

    fn end_command(&mut self) {
        self.end_word();
        let words = take(&mut self.words);
        if !words.iter().all(|word| assignment(word).is_some()) {
            let variables = self.variables.clone();
            return self.commands.push(Command { words, variables });
        }
        // A conditional assignment usually supplies a default.
        let is_default = self.is_conditional || self.open_blocks > 0;
        for (name, value) in words.iter().filter_map(|word| assignment(word)) {
            if !is_default || self.variables.get(name).is_none_or(String::is_empty) {
                self.variables.insert(name.to_string(), value.to_string());
            }
        }
    }

    fn end_pipeline(&mut self, is_next_conditional: bool) {
        self.end_command();
        self.pipeline_start = self.commands.len();
        self.is_conditional = is_next_conditional;
    }

    fn end_line(&mut self) {
        self.end_pipeline(false);
        if let Some(delimiter) = self.delimiter.take() {
            while !self.rest.is_empty() && self.until('\n').trim() != delimiter {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Separates words by `,` and commands by `;`.
    fn list(script: &str) -> String {
        let variables = Variables::from([("DIR".into(), "/a b".into()), ("EMPTY".into(), String::new())]);
        let commands = commands(script, &["one".into(), "two 2".into()], &variables);
        let lines = commands.iter().map(|command| command.words.join(","));
        Vec::from_iter(lines).join(";").replace(UNKNOWN, "?")
    }

    #[test]
    fn expands_words_as_the_shell_does() {
        for (script, expected) in [
            (r#"a 'b c' "" d\ e"#, "a,b c,,d e"),
            (r#"a $DIR "$DIR/c" $EMPTY ${DIR}x"#, "a,/a,b,/a b/c,/a,bx"),
            (r#"a "${NONE:-/d}" ${EMPTY:-e} $NONE ${DIR%b}"#, "a,/d,e,?,?"),
            (r#"a "$@" $1"#, "a,one,two 2,one"),
            (r#"a "$(cat "/b c")" x`b`y $((1 << 2))"#, "a,?,x?y,?"),
            ("a \\\n b # c; d\r\ne#f\r\n", "a,b;e#f"),
            ("a >b 2>&1 c </d >>e", "a,c"),
        ] {
            assert_eq!(list(script), expected, "{script}");
        }
    }

    #[test]
    fn only_commands_are_listed() {
        for (script, expected) in [
            ("a;b&c&&d||e|f", "a;b;c;d;e;f"),
            ("if ! a; then b; else (c); fi; while d; do e; done", "a;b;c;d;e"),
            ("case $1 in\n a|b) c;;\n *) d\nesac", "case,one,in;c;d"),
            ("case $1 in a) b;; esac", "b"),
            ("a() { b; }\nc () {\n d=(\n e f\n)\n}", "b"),
            ("a <<-'END' >b\n\tc isn't run\n\tEND\nd <<<e\nf", "a;d;f"),
        ] {
            assert_eq!(list(script), expected, "{script}");
        }
    }

    #[test]
    fn a_conditional_assignment_is_a_default() {
        assert_eq!(list("export DIR=$DIR/c; a \"$DIR\""), "a,/a b/c");
        assert_eq!(
            list("x || DIR=c; if y; then DIR=d B=e; fi; a $DIR $B"),
            "x;y;a,/a,b,e"
        );
        assert_eq!(list("for x in y; do z; done; DIR=c; a $DIR"), "for,x,in,y;z;a,c");
    }

    #[test]
    fn a_script_may_end_anywhere() {
        let script = "ä() { b \"ö${c:-$(d `e`)}\" 'ü' <<E\n\\ä\nE\n}; $ä; f";
        for (end, _) in script.char_indices() {
            assert!(!list(&script[..end]).ends_with(";f"));
        }
        assert!(list(script).ends_with(";f"));
    }
}
