//! Compiles the regular expressions in Traefik's labels, which have Go's syntax (RE2).

mod translate;

use regex::{Regex, RegexBuilder};

use crate::label_problem::{LabelError, invalid};
use translate::translate;

/// Max size of a compiled expression, in bytes. A larger expression is most likely a mistake, such as
/// `(a{1000}){1000}`.
const SIZE_LIMIT: usize = 1 << 20;

/// Compiles a regular expression in Go's syntax.
///
/// # Errors
/// The pattern is invalid or too large.
pub fn compile(pattern: &str, ignores_case: bool) -> Result<Regex, LabelError> {
    let built = RegexBuilder::new(&translate(pattern))
        .case_insensitive(ignores_case)
        .size_limit(SIZE_LIMIT)
        .build();
    built.map_err(|error| match error {
        regex::Error::CompiledTooBig(_) => invalid!("the regular expression `{pattern}` is too large"),
        error => {
            // The `regex` crate's message spans several lines to mark the position. Only its last line
            // describes the error.
            let text = error.to_string();
            let last = text
                .lines()
                .last()
                .unwrap_or_default()
                .trim_start_matches("error: ");
            invalid!("the regular expression `{pattern}` is invalid: {last}")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_follow_go_semantics() {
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
            (r"^/admin/[\w-.]*$", "/admin/a-b.c", true),
            (r"^[\d-z]$", "a", false),
            (r"^[\s-~]$", "a", false),
            (r"^[+--]$", ",", true),
            (r"^[--/]$", ".", true),
            (r"^[]-a]$", "_", true),
            (r"^[a-c-e]$", "d", false),
            (r"^[[:]$", ":", true),
            (r"^\<a\>$", "<a>", true),
            (r"^\101\x42\x{43}\0?$", "ABC", true),
            (r"^\p{Greek}\p{^Greek}[\P{^Lu}-]\pL$", "αaAb", true),
            (r"a\Bä", "aä", false),
            (r"^(?P<1>a)(?P<n>b)(?P<n>c)$", "abc", true),
            (r"^(?ii)a(?i-i:b)(?)$", "Ab", true),
            ("^a{01}$", "a{01}", true),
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
        let error = compile("/(css", false).unwrap_err().to_string();
        assert_eq!(error, "the regular expression `/(css` is invalid: unclosed group");
        assert!(
            compile("(a{1000}){1000}", false)
                .unwrap_err()
                .to_string()
                .ends_with("too large")
        );
    }

    /// In quadratic time, this would take hours.
    #[test]
    fn a_long_pattern_is_translated_in_linear_time() {
        assert_eq!(translate(&r"{\Q.\E".repeat(100_000)), r"\{\.".repeat(100_000));
    }
}
