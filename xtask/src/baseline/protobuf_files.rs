//! Lists the fields, enum values and methods of a `.proto` file. Such a file consists of valid Rust tokens.
//! protox is not used, because every xtask command would wait for it to compile.

use anyhow::{Result, anyhow};
use proc_macro2::{TokenStream, TokenTree};

use super::tokens::{Definitions, is_punct, print, split_block, statements};

/// Names a field or an enum value by its number, as in `Vote.1`, and a method as in `Raft.Append`.
pub fn definitions(source: &str) -> Result<Definitions> {
    let tokens: TokenStream = source.parse().map_err(|error| anyhow!("{error}"))?;
    let mut found = Vec::new();
    collect(tokens, "", "", &mut found);
    Ok(found)
}

/// `scope` has the names of the enclosing blocks. `group` names the enclosing `oneof`, whose tags belong to
/// its message.
fn collect(tokens: TokenStream, scope: &str, group: &str, found: &mut Definitions) {
    for statement in statements(tokens) {
        let (head, body) = split_block(&statement).unwrap_or((&statement, TokenStream::new()));
        let [TokenTree::Ident(keyword), name, rest @ ..] = head else {
            continue;
        };
        match keyword.to_string().as_str() {
            "rpc" => found.push((format!("{scope}{name}"), print(rest))),
            "oneof" => collect(body, scope, &format!("oneof {name}: "), found),
            "message" | "enum" | "service" => collect(body, &format!("{scope}{name}."), "", found),
            _ if scope.is_empty() => {}
            _ => {
                let mut sides = head.split(|token| is_punct(token, '='));
                if let (Some(field), Some([tag, ..])) = (sides.next(), sides.next()) {
                    found.push((format!("{scope}{tag}"), format!("{group}{}", print(field))));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_fields_values_and_methods() {
        let source = r#"syntax = "proto3"; // The node's calls.
            service Raft {
              rpc Append(stream A) returns (b.B) { option (policy) = {max_kib: 4}; }
              rpc Vote(A) returns (A);
            }
            message A {
              reserved 10;
              map<uint64, uint32> copied = 1 [deprecated = true];
              oneof outcome { bool done = 2; }
              enum Class { UNARY = 0; }
            }"#;
        let expected = [
            ("Raft.Append", "(stream A)returns(b.B)"),
            ("Raft.Vote", "(A)returns(A)"),
            ("A.1", "map<uint64,uint32>copied"),
            ("A.2", "oneof outcome: bool done"),
            ("A.Class.0", "UNARY"),
        ];
        let expected = expected.map(|(name, definition)| (name.into(), definition.into()));
        assert_eq!(definitions(source).unwrap(), expected);
    }
}
