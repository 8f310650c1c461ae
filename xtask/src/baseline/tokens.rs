//! Splits and prints tokens. Comments and line breaks do not affect the result.

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// Pairs of a name, such as `Task.1`, and its printed definition.
pub type Definitions = Vec<(String, String)>;

/// Splits `tokens` after each `;` and after each block in braces. Drops the semicolons and the attributes.
pub fn statements(tokens: TokenStream) -> Vec<Vec<TokenTree>> {
    let (mut all, mut current) = (Vec::new(), Vec::new());
    let mut tokens = tokens.into_iter();
    while let Some(token) = tokens.next() {
        if is_punct(&token, '#') {
            tokens.next();
        } else if is_punct(&token, ';') {
            all.push(std::mem::take(&mut current));
        } else {
            current.push(token);
            if split_block(&current).is_some() {
                all.push(std::mem::take(&mut current));
            }
        }
    }
    all.retain(|statement| !statement.is_empty());
    all
}

/// Returns the head and the body of a statement that ends with a block in braces.
pub fn split_block(statement: &[TokenTree]) -> Option<(&[TokenTree], TokenStream)> {
    match statement.split_last()? {
        (TokenTree::Group(block), head) if block.delimiter() == Delimiter::Brace => {
            Some((head, block.stream()))
        }
        _ => None,
    }
}

pub fn is_punct(token: &TokenTree, expected: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == expected)
}

/// Prints tokens with a space only between two words. The spacing of `TokenStream`'s `Display` is not stable.
pub fn print(tokens: &[TokenTree]) -> String {
    let is_word = |character: char| character.is_alphanumeric() || character == '_';
    let text = String::from_iter(tokens.iter().map(|token| format!("{token} ")));
    let mut printed = String::new();
    for piece in text.split_whitespace() {
        if printed.ends_with(is_word) && piece.starts_with(is_word) {
            printed.push(' ');
        }
        printed.push_str(piece);
    }
    printed
}
