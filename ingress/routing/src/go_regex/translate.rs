//! Translates a regular expression from Go's syntax to that of the crate `regex`. The two differ in classes,
//! escapes, braces, flags and the names of groups. Invalid syntax is passed on, so that the crate reports it.

use std::collections::BTreeSet;

pub fn translate(pattern: &str) -> String {
    let mut translator = Translator {
        rest: pattern,
        names: BTreeSet::new(),
    };
    std::iter::from_fn(|| translator.token()).collect()
}

struct Translator<'a> {
    rest: &'a str,
    /// The names of the groups so far.
    names: BTreeSet<&'a str>,
}

impl<'a> Translator<'a> {
    fn token(&mut self) -> Option<String> {
        if let Some(class) = self.named_class() {
            return Some(class);
        }
        Some(match self.next()? {
            '\\' if self.take("b") => r"(?-u:\b)".to_string(),
            '\\' if self.take("B") => r"(?-u:\B)".to_string(),
            '\\' if self.take("Q") => {
                let (quoted, rest) = self.rest.split_once(r"\E").unwrap_or((self.rest, ""));
                self.rest = rest;
                regex::escape(quoted)
            }
            '\\' => self.escape(),
            '[' => self.class(),
            '(' if self.take("?P<") || self.take("?<") => self.named_group(),
            '(' if self.take("?") => self.flags(),
            '{' => self.brace(),
            other => other.to_string(),
        })
    }

    /// Translates `\w`, `\p{Greek}` and the like. In Go, `\d`, `\s` and `\w` have only ASCII characters.
    fn named_class(&mut self) -> Option<String> {
        let letter = self.rest.strip_prefix('\\')?.chars().next()?;
        let ascii = match letter.to_ascii_lowercase() {
            'd' => Some("0-9"),
            'w' => Some("0-9A-Za-z_"),
            's' => Some(r"\t\n\f\r "),
            'p' => None,
            _ => return None,
        };
        self.rest = &self.rest[2..];
        let mut is_negated = letter.is_ascii_uppercase();
        let members = match ascii {
            Some(members) => members.to_string(),
            None if self.take("{") => {
                is_negated ^= self.take("^");
                format!(r"\p{}", self.braced())
            }
            None => format!(r"\p{}", self.take_while(1, |byte| byte.is_ascii_alphabetic())),
        };
        Some(format!("[{}{members}]", if is_negated { "^" } else { "" }))
    }

    /// Translates what follows a backslash.
    fn escape(&mut self) -> String {
        let digits = self.take_while(3, |byte| matches!(byte, b'0'..=b'7'));
        match u32::from_str_radix(digits, 8) {
            Ok(code) if code == 0 || digits.len() > 1 => return format!(r"\x{{{code:x}}}"),
            // A single digit is a backreference, which neither syntax supports.
            Ok(_) => return format!(r"\{digits}"),
            Err(_) => {}
        }
        match self.next() {
            Some('x') if self.take("{") => format!(r"\x{}", self.braced()),
            Some('x') => format!(r"\x{}", self.take_while(2, |byte| byte.is_ascii_hexdigit())),
            Some(letter) if letter.is_alphanumeric() => format!(r"\{letter}"),
            // Write any other character as a literal. The `regex` crate would read `\<` and `\>` as word
            // boundaries.
            Some(other) => literal(other),
            None => r"\".to_string(),
        }
    }

    /// Translates what follows `[`. Go has no nested classes and no set operators, and a `-` that forms no
    /// range is a literal.
    fn class(&mut self) -> String {
        let mut class = if self.take("^") { "[^" } else { "[" }.to_string();
        while let Some(item) = self
            .posix_class()
            .or_else(|| self.named_class())
            .or_else(|| self.range())
        {
            class.push_str(&item);
            if self.take("]") {
                class.push(']');
                break;
            }
        }
        class
    }

    /// Copies a POSIX class such as `[:alpha:]`.
    fn posix_class(&mut self) -> Option<String> {
        let name = self.rest.strip_prefix("[:")?;
        let rest = name
            .trim_start_matches(|next: char| next == '^' || next.is_ascii_lowercase())
            .strip_prefix(":]")?;
        let class = self.rest[..self.rest.len() - rest.len()].to_string();
        self.rest = rest;
        Some(class)
    }

    /// Translates one character or one range of characters in a class.
    fn range(&mut self) -> Option<String> {
        let first = self.class_character()?;
        if self.rest.starts_with("-]") || !self.take("-") {
            return Some(first);
        }
        Some(format!("{first}-{}", self.class_character()?))
    }

    fn class_character(&mut self) -> Option<String> {
        Some(match self.next()? {
            '\\' => self.escape(),
            other => literal(other),
        })
    }

    /// Translates a named group. In Go, a name may be used twice and may begin with a digit. Such a group
    /// becomes an unnamed group.
    fn named_group(&mut self) -> String {
        let name = self.take_while(usize::MAX, |byte| byte == b'_' || byte.is_ascii_alphanumeric());
        let is_usable = !name.starts_with(|first: char| first.is_ascii_digit()) && self.names.insert(name);
        if !is_usable && self.take(">") {
            return "(".to_string();
        }
        format!("(?P<{name}")
    }

    /// Translates what follows `(?`. In Go, flags may be repeated or absent.
    fn flags(&mut self) -> String {
        let written = self.take_while(usize::MAX, |byte| b"imsU-".contains(&byte));
        let (set, cleared) = written.split_once('-').unwrap_or((written, ""));
        let mut flags: String = "imsU"
            .matches(|flag| set.contains(flag) && !cleared.contains(flag))
            .collect();
        if !cleared.is_empty() {
            flags.push('-');
            flags.extend("imsU".matches(|flag| cleared.contains(flag)));
        }
        if flags.is_empty() && self.take(")") {
            return String::new();
        }
        format!("(?{flags}")
    }

    /// Translates what follows `{`. In Go, a brace that begins no repetition is a literal.
    fn brace(&mut self) -> String {
        let counts = self.take_while(usize::MAX, |byte| byte == b',' || byte.is_ascii_digit());
        let (min, max) = counts.split_once(',').unwrap_or((counts, ""));
        let is_valid = |count: &str| count == "0" || !(count.starts_with('0') || count.contains(','));
        let is_repetition = !min.is_empty() && is_valid(min) && is_valid(max) && self.rest.starts_with('}');
        format!("{}{counts}", if is_repetition { "{" } else { r"\{" })
    }

    /// Copies what follows `{` up to the closing brace, with both braces.
    fn braced(&mut self) -> String {
        let inside = self.take_while(usize::MAX, |byte| byte != b'}');
        format!("{{{inside}{}", self.take_while(1, |byte| byte == b'}'))
    }

    fn next(&mut self) -> Option<char> {
        let next = self.rest.chars().next()?;
        self.rest = &self.rest[next.len_utf8()..];
        Some(next)
    }

    fn take(&mut self, prefix: &str) -> bool {
        self.rest
            .strip_prefix(prefix)
            .inspect(|rest| self.rest = rest)
            .is_some()
    }

    /// Consumes at most `max` bytes that satisfy the predicate. The caller must ensure that this does not
    /// split a UTF-8 character.
    fn take_while(&mut self, max: usize, predicate: impl Fn(u8) -> bool) -> &'a str {
        let length = self
            .rest
            .bytes()
            .take(max)
            .take_while(|byte| predicate(*byte))
            .count();
        let (taken, rest) = self.rest.split_at(length);
        self.rest = rest;
        taken
    }
}

fn literal(character: char) -> String {
    regex::escape(character.encode_utf8(&mut [0; 4]))
}
