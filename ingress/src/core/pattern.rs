//! Translates the regular expressions in Traefik's labels from Go's syntax (RE2) to that of the crate `regex`. The two differ in
//! braces, in brackets inside classes, and in the meaning of `\w`, `\d` and `\s`.

use std::iter::Peekable;
use std::str::Chars;

use regex::{Regex, RegexBuilder};

/// The largest compiled expression, in bytes. A larger expression is most likely a mistake, such as `(a{1000}){1000}`.
const SIZE_LIMIT: usize = 1 << 20;

/// # Errors
/// What is wrong with the pattern, for users.
pub fn compile(pattern: &str, ignores_case: bool) -> Result<Regex, String> {
    let built = RegexBuilder::new(&translate(pattern))
        .case_insensitive(ignores_case)
        .size_limit(SIZE_LIMIT)
        .build();
    built.map_err(|error| match error {
        regex::Error::CompiledTooBig(_) => format!("the regular expression `{pattern}` is too large"),
        error => {
            // The crate's message draws the place in several lines; the last one says what is wrong.
            let text = error.to_string();
            let last = text
                .lines()
                .last()
                .unwrap_or_default()
                .trim_start_matches("error: ");
            format!("the regular expression `{pattern}` is invalid: {last}")
        }
    })
}

fn translate(pattern: &str) -> String {
    let mut translated = String::with_capacity(pattern.len() + 8);
    let mut rest = pattern.chars().peekable();
    while let Some(character) = rest.next() {
        match character {
            '\\' => escape(&mut rest, &mut translated, false),
            '[' => class(&mut rest, &mut translated),
            // In Go, a brace that begins no repetition is a literal.
            '{' if !is_repetition(rest.clone()) => translated.push_str("\\{"),
            character => translated.push(character),
        }
    }
    translated
}

/// Translates what follows a backslash. In Go, classes such as `\w` have only ASCII characters.
fn escape(rest: &mut Peekable<Chars<'_>>, translated: &mut String, is_in_class: bool) {
    let Some(character) = rest.next() else {
        return translated.push('\\');
    };
    let members = match character.to_ascii_lowercase() {
        'd' => "0-9",
        'w' => "0-9A-Za-z_",
        's' => "\\t\\n\\f\\r ",
        _ => "",
    };
    match character {
        'd' | 'w' | 's' if is_in_class => translated.push_str(members),
        'd' | 'w' | 's' => translated.push_str(&format!("[{members}]")),
        'D' | 'W' | 'S' => translated.push_str(&format!("[^{members}]")),
        'b' if !is_in_class => translated.push_str("(?-u:\\b)"),
        'Q' if !is_in_class => quoted(rest, translated),
        character => translated.extend(['\\', character]),
    }
}

/// `\Q...\E`
fn quoted(rest: &mut Peekable<Chars<'_>>, translated: &mut String) {
    let mut text = String::new();
    while let Some(character) = rest.next() {
        if character == '\\' && rest.next_if_eq(&'E').is_some() {
            break;
        }
        text.push(character);
    }
    translated.push_str(&regex::escape(&text));
}

/// Translates what follows `[`. Unlike Go, the crate `regex` knows nested classes, and the operators `&&`, `--` and `~~`.
fn class(rest: &mut Peekable<Chars<'_>>, translated: &mut String) {
    translated.push('[');
    translated.extend(rest.next_if_eq(&'^'));
    if rest.next_if_eq(&']').is_some() {
        translated.push_str("\\]");
    }
    while let Some(character) = rest.next() {
        match character {
            ']' => return translated.push(']'),
            '\\' => escape(rest, translated, true),
            '[' if rest.peek() == Some(&':') => {
                translated.push('[');
                for character in rest.by_ref() {
                    translated.push(character);
                    if character == ']' {
                        break;
                    }
                }
            }
            '[' | '&' | '~' => translated.extend(['\\', character]),
            '-' if rest.peek() == Some(&'-') => translated.push_str("\\-"),
            character => translated.push(character),
        }
    }
}

/// Whether `3}`, `3,}` or `3,5}` follows.
fn is_repetition(mut rest: Peekable<Chars<'_>>) -> bool {
    let digits =
        |rest: &mut Peekable<Chars<'_>>| std::iter::from_fn(|| rest.next_if(char::is_ascii_digit)).count();
    let has_least = digits(&mut rest) > 0;
    if rest.next_if_eq(&',').is_some() {
        digits(&mut rest);
    }
    has_least && rest.next() == Some('}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_mean_what_they_mean_in_go() {
        let cases = [
            (r"^/(css|js)", "/css/a", true),
            // From Traefik's `pkg/muxer/http/matcher_test.go`: braces of v2 stand for themselves in v3.
            ("/{path:(css|js)}", "/{path:css}", true),
            ("http{secure:s?}", "http{secure:s}", true),
            ("^a{2,3}$", "aaa", true),
            ("^a{2,}$", "aaaa", true),
            ("^a{,3}$", "a{,3}", true),
            ("^a{$", "a{", true),
            (r"^[[a]$", "[", true),
            (r"^[]a]$", "]", true),
            (r"^[a&&b]$", "&", true),
            (r"^[[:digit:]x]+$", "1x", true),
            (r"^[\w-]+$", "a-b_1", true),
            (r"^[\w-]+$", "ä", false),
            (r"^\d$", "٣", false),
            (r"^\Qa.b\E.$", "a.bc", true),
            (r"^\Qa.b", "axb", false),
            (r"^\W$", "ä", true),
            (r"\bfoo\b", "a foo b", true),
            (r"^[^/]+$", "a/b", false),
        ];
        for (pattern, text, expected) in cases {
            assert_eq!(
                compile(pattern, false).unwrap().is_match(text),
                expected,
                "{pattern} {text}"
            );
        }
    }

    #[test]
    fn errors_fit_into_one_line() {
        let error = compile("/(css", false).unwrap_err();
        assert_eq!(error, "the regular expression `/(css` is invalid: unclosed group");
        assert!(
            compile("(a{1000}){1000}", false)
                .unwrap_err()
                .ends_with("too large")
        );
    }

    /// In quadratic time, this would take hours.
    #[test]
    fn a_long_pattern_is_translated_in_linear_time() {
        assert_eq!(translate(&r"{\Q.\E".repeat(100_000)), r"\{\.".repeat(100_000));
    }
}
