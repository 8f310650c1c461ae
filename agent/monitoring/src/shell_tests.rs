//! Compares the quoting of suggested commands with real shells, on generated words. The test is in this crate, because
//! `skep-model` may start no process.

use std::process::Command;

use proptest::prelude::*;
use skep_model::shell::quote;

/// The characters that shells treat specially, and some expansions. None names a program that changes anything.
const WORD: &str = r#"([ -@\[-`{-~xé\t\n]|\$\(id\)|`id`|\$HOME|\{x,y\}|\{1\.\.3\}|x=~){0,6}"#;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn shells_read_the_original_words(words in prop::collection::vec(WORD, 200)) {
        let quoted = Vec::from_iter(words.iter().map(|word| quote(word)));
        let script = format!(r"printf '%s\0' {}", quoted.join(" "));
        for shell in ["sh", "bash"] {
            let output = Command::new(shell).args(["-c", &script]).output().unwrap();
            let printed = String::from_utf8(output.stdout).unwrap();
            prop_assert_eq!(&Vec::from_iter(printed.split_terminator('\0')), &words, "{}", shell);
        }
    }
}
