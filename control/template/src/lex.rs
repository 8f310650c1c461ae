//! Splits a template into plain text and actions (`{{...}}`), and splits each action into tokens. Reports
//! invalid characters, numbers and quotes, with errors such as "unclosed action".

use std::ops::Range;
use std::str::Chars;

#[derive(Clone, Debug, PartialEq)]
pub enum Segment {
    /// Plain text, as its position in the template.
    Text(Range<usize>),
    /// An action (`{{...}}`): the position of its first token, and all its tokens.
    Action(usize, Vec<Token>),
}

/// A token of an action, with its position in the text.
#[derive(Clone, Debug, PartialEq)]
pub struct Token {
    pub kind: TokenKind,
    pub from: usize,
    pub to: usize,
}

#[derive(Clone, Debug, PartialEq)]
pub enum TokenKind {
    /// The dot (`.`), which stands for the current value.
    Dot,
    /// A field access such as `.Name`.
    Field(String),
    /// A variable (`$` or `$name`). The string includes the dollar sign.
    Variable(String),
    /// A keyword, a function name, `true` or `false`.
    Name(String),
    Text(Vec<u8>),
    Number(i64),
    /// An operator or punctuation: `:=`, `=`, `|`, `,`, `(` or `)`.
    Punct(&'static str),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("template: expansion:{position}{reason}")]
pub struct TemplateError {
    /// The position of the error, formatted as `LINE: ` or `LINE:COLUMN: executing ... at <...>: `.
    pub(super) position: String,
    pub(super) reason: String,
}

pub fn syntax_error(text: &str, at: usize, reason: impl Into<String>) -> TemplateError {
    let line = text[..at].matches('\n').count() + 1;
    TemplateError {
        position: format!("{line}: "),
        reason: reason.into(),
    }
}

/// Returns the template with a control character in place of each byte that is not UTF-8. All positions stay
/// the same, so plain text can be copied from the original.
pub fn mask_invalid_bytes(template: &[u8]) -> String {
    let mut text = String::with_capacity(template.len());
    for chunk in template.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| '\x1a'));
    }
    text
}

/// Splits the text into segments, and drops comments. `{{- ` trims white space before an action, and ` -}}`
/// trims white space after it.
pub fn tokenize(text: &str) -> Result<Vec<Segment>, TemplateError> {
    let mut segments = Vec::new();
    let mut at = 0;
    let mut trims = false;
    while let Some(found) = text[at..].find("{{") {
        let start = at + found;
        let mut inner = start + 2;
        let mut plain = &text[at..start];
        if trims {
            plain = plain.trim_start();
        }
        let from = start - plain.len();
        if text[inner..].starts_with('-') && text[inner + 1..].starts_with(char::is_whitespace) {
            plain = plain.trim_end();
            inner += 1;
        }
        if !plain.is_empty() {
            segments.push(Segment::Text(from..from + plain.len()));
        }
        let mut lexer = Lexer { text, at: inner };
        if text[inner..].trim_start().starts_with("/*") {
            lexer.skip_space();
            lexer.skip_comment(start)?;
        } else {
            let (first, tokens) = lexer.tokens(start)?;
            segments.push(Segment::Action(first, tokens));
        }
        trims = lexer.end(start)?;
        at = lexer.at;
    }
    let rest = if trims {
        text[at..].trim_start()
    } else {
        &text[at..]
    };
    if !rest.is_empty() {
        segments.push(Segment::Text(text.len() - rest.len()..text.len()));
    }
    Ok(segments)
}

struct Lexer<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Lexer<'a> {
    fn error(&self, at: usize, reason: impl Into<String>) -> TemplateError {
        syntax_error(self.text, at, reason)
    }

    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    fn skip_space(&mut self) {
        self.at = self.text.len() - self.rest().trim_start().len();
    }

    fn skip_comment(&mut self, start: usize) -> Result<(), TemplateError> {
        let end = self.rest().find("*/");
        let end = end.ok_or_else(|| self.error(start, "unclosed comment"))?;
        self.at += end + 2;
        Ok(())
    }

    /// Whether only white space remains before the action's closing braces.
    fn is_at_end(&self) -> bool {
        let rest = self.rest();
        let trimmed = rest.trim_start();
        trimmed.starts_with("}}") || (trimmed.len() < rest.len() && trimmed.starts_with("-}}"))
    }

    /// Reads the closing braces. Returns true for ` -}}`, which removes the white space that follows.
    fn end(&mut self, start: usize) -> Result<bool, TemplateError> {
        if !self.is_at_end() {
            return Err(self.error(start, "comment ends before closing delimiter"));
        }
        self.skip_space();
        let trims = self.rest().starts_with('-');
        self.at += if trims { 3 } else { 2 };
        Ok(trims)
    }

    fn tokens(&mut self, start: usize) -> Result<(usize, Vec<Token>), TemplateError> {
        let mut tokens = Vec::new();
        while !self.is_at_end() {
            self.skip_space();
            let from = self.at;
            let Some(first) = self.rest().chars().next() else {
                return Err(self.error(start, "unclosed action"));
            };
            let kind = self.token_kind(first)?;
            tokens.push(Token {
                kind,
                from,
                to: self.at,
            });
        }
        // The white space before `-}}` belongs to that delimiter, so it is not skipped here.
        Ok((tokens.first().map_or(self.at, |token| token.from), tokens))
    }

    fn token_kind(&mut self, first: char) -> Result<TokenKind, TemplateError> {
        let from = self.at;
        match first {
            '"' | '\'' => self.quoted(first),
            '`' => {
                let end = self.rest()[1..].find('`');
                let end = end.ok_or_else(|| self.error(from, "unterminated raw quoted string"))?;
                self.at += end + 2;
                Ok(TokenKind::Text(
                    self.text[from + 1..self.at - 1].replace('\r', "").into(),
                ))
            }
            '.' | '$' => {
                self.at += 1;
                let name = self.name();
                Ok(match (first, name.is_empty()) {
                    ('.', true) => TokenKind::Dot,
                    ('.', false) => TokenKind::Field(name),
                    _ => TokenKind::Variable(format!("${name}")),
                })
            }
            '0'..='9' | '+' | '-' => self.number(),
            c if c.is_alphabetic() || c == '_' => Ok(TokenKind::Name(self.name())),
            _ => {
                let signs = [":=", "=", "|", ",", "(", ")"];
                let sign = signs.into_iter().find(|sign| self.rest().starts_with(sign));
                let sign = sign.ok_or_else(|| {
                    let code = u32::from(first);
                    self.error(
                        from,
                        format!("unexpected unrecognized character in action: U+{code:04X} {first:?}"),
                    )
                })?;
                self.at += sign.len();
                Ok(TokenKind::Punct(sign))
            }
        }
    }

    fn name(&mut self) -> String {
        let rest = self.rest();
        let end = rest.find(|c: char| !(c.is_alphanumeric() || c == '_'));
        let name = &rest[..end.unwrap_or(rest.len())];
        self.at += name.len();
        name.to_string()
    }

    fn number(&mut self) -> Result<TokenKind, TemplateError> {
        let from = self.at;
        self.at += 1;
        let rest = self.rest();
        let end = rest.find(|c: char| !(c.is_alphanumeric() || c == '_' || c == '.'));
        self.at += end.unwrap_or(rest.len());
        let text = &self.text[from..self.at];
        let digits = text.trim_start_matches(['+', '-']).replace('_', "");
        let value = match digits.split_at_checked(2) {
            Some(("0x" | "0X", rest)) => i64::from_str_radix(rest, 16),
            Some(("0o" | "0O", rest)) => i64::from_str_radix(rest, 8),
            Some(("0b" | "0B", rest)) => i64::from_str_radix(rest, 2),
            _ if digits.starts_with('0') => i64::from_str_radix(&digits, 8),
            _ => digits.parse(),
        };
        let value = value.map_err(|_| self.error(from, format!("bad number syntax: {text:?}")))?;
        Ok(TokenKind::Number(if text.starts_with('-') {
            -value
        } else {
            value
        }))
    }

    /// Reads a quoted string or a character constant. A character constant becomes a number.
    fn quoted(&mut self, quote: char) -> Result<TokenKind, TemplateError> {
        let from = self.at;
        let (mut text, mut codes) = (Vec::new(), Vec::new());
        let mut characters = self.rest()[1..].chars();
        while let Some(c) = characters.next() {
            let unit = match c {
                '\n' => break,
                c if c == quote => {
                    self.at = self.text.len() - characters.as_str().len();
                    return match (quote, &codes[..]) {
                        ('\'', &[code]) => Ok(TokenKind::Number(i64::from(code))),
                        ('\'', _) => Err(self.error(from, "malformed character constant")),
                        _ => Ok(TokenKind::Text(text)),
                    };
                }
                '\\' => escape(&mut characters).ok_or_else(|| self.error(from, "invalid syntax"))?,
                c => Unit::Character(c),
            };
            match unit {
                Unit::Byte(byte) => {
                    text.push(byte);
                    codes.push(u32::from(byte));
                }
                Unit::Character(c) => {
                    text.extend(c.encode_utf8(&mut [0; 4]).bytes());
                    codes.push(u32::from(c));
                }
            }
        }
        let kind = if quote == '"' {
            "quoted string"
        } else {
            "character constant"
        };
        Err(self.error(from, format!("unterminated {kind}")))
    }
}

/// A part of a quoted string.
enum Unit {
    Byte(u8),
    Character(char),
}

/// Reads what follows a backslash, like Go's `strconv.UnquoteChar`.
fn escape(characters: &mut Chars) -> Option<Unit> {
    let first = characters.next()?;
    let mut digits = |count: u32, radix: u32| {
        (0..count).try_fold(0, |value, _| {
            Some(value * radix + characters.next()?.to_digit(radix)?)
        })
    };
    Some(match first {
        'x' => Unit::Byte(digits(2, 16)?.try_into().ok()?),
        '0'..='7' => Unit::Byte((first.to_digit(8)? * 64 + digits(2, 8)?).try_into().ok()?),
        'u' => Unit::Character(char::from_u32(digits(4, 16)?)?),
        'U' => Unit::Character(char::from_u32(digits(8, 16)?)?),
        '\\' | '"' | '\'' => Unit::Character(first),
        _ => Unit::Byte(b"\x07\x08\x0c\n\r\t\x0b"["abfnrtv".find(first)?]),
    })
}
