//! Changes one line of text, such as a label, a rule or a header, at the borders of its words and numbers.

use std::ops::Range;

use super::source::Source;

pub fn change(source: &mut Source<'_>, text: &str) -> String {
    // In `key=value`, a wrong key ends the way early. So the value is changed more often.
    if let Some((key, value)) = text.split_once('=')
        && !source.one_in(5)
    {
        return format!("{key}={}", change_tokens(source, value));
    }
    change_tokens(source, text)
}

fn change_tokens(source: &mut Source<'_>, text: &str) -> String {
    let tokens = tokens(text);
    let first = source.below(tokens.len());
    let token = tokens.get(first).cloned().unwrap_or_default();
    let last = tokens.get(first + source.below(6)).or(tokens.last());
    let span = token.start..last.map_or(0, |last| last.end);
    let (range, new) = match source.below(12) {
        0 => (span, String::new()),
        1 => (
            span.clone(),
            text[span.clone()].repeat(source.repeats(span.len())),
        ),
        2 => (token, source.awkward().to_string()),
        3 | 4 => {
            let borders = text.char_indices().map(|(at, _)| at).chain([text.len()]);
            let at = *source.pick(&Vec::from_iter(borders));
            let awkward = source.awkward();
            let count = if source.one_in(4) {
                source.repeats(awkward.len())
            } else {
                1
            };
            (at..at, awkward.repeat(count))
        }
        5 => (0..text.len(), source.awkward().to_string()),
        6 | 7 => (0..text.len(), value(source)),
        8 => (span, value(source)),
        _ => {
            let is_number = |range: &&Range<usize>| text.as_bytes()[range.start].is_ascii_digit();
            let numbers = Vec::from_iter(tokens.iter().filter(is_number));
            let number = numbers.get(source.below(numbers.len()));
            let range = number.map_or(token, |range| (*range).clone());
            let near = text[range.clone()].parse().unwrap_or(0);
            (range, source.number(near).to_string())
        }
    };
    [&text[..range.start], &new, &text[range.end..]].concat()
}

/// A word of the dictionary. Of a word `key=value`, only the value.
fn value(source: &mut Source<'_>) -> String {
    let word = source.word();
    let value = word.split_once('=').filter(|(_, value)| !value.starts_with('='));
    value.map_or(word.as_str(), |(_, value)| value).to_string()
}

/// Runs of digits, runs of letters, and each other character by itself.
fn tokens(text: &str) -> Vec<Range<usize>> {
    let mut tokens: Vec<Range<usize>> = Vec::new();
    let mut before = ' ';
    for (at, now) in text.char_indices() {
        let end = at + now.len_utf8();
        let both = |is: fn(&char) -> bool| is(&before) && is(&now);
        match tokens.last_mut() {
            Some(last) if both(char::is_ascii_digit) || both(char::is_ascii_alphabetic) => last.end = end,
            _ => tokens.push(at..end),
        }
        before = now;
    }
    tokens
}
