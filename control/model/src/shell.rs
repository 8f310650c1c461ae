//! Quotes users' text in the commands that Skep suggests. Users paste those commands into a root shell.
//!
//! Names of services, networks, secrets and configs need no quoting, because the managers validate them.

use std::borrow::Cow;

/// Returns `word` as one literal word of a POSIX shell. A plain word is unchanged.
///
/// The crate `shell-words` is no substitute: it leaves `{a,b}` and `!` to bash.
pub fn quote(word: &str) -> Cow<'_, str> {
    let is_plain = |c: char| c.is_alphanumeric() || "/-_.:,+@%".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.into(),
        false => single_quoted(word).into(),
    }
}

/// Like [`quote`], but also quotes a plain word.
pub fn single_quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Marks a command within a sentence. A command with quotes gets marks that a shell does not know. If single
/// quotes were pasted with it, they would cancel the command's own.
pub fn inline(command: &str) -> String {
    match command.contains('\'') {
        true => format!("“{command}”"),
        false => format!("'{command}'"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_names_are_unchanged() {
        for word in ["shop_db.1", "/srv/c++/données", "node-3", "db:17@sha256:0f"] {
            assert_eq!(quote(word), word);
        }
        assert_eq!(quote("/tmp/my data $(id)"), "'/tmp/my data $(id)'");
    }

    #[test]
    fn marks_do_not_cancel_quotes() {
        assert_eq!(inline("ls /srv"), "'ls /srv'");
        assert_eq!(inline("ls '$(id)'"), "“ls '$(id)'”");
    }
}
