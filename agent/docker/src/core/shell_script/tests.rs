//! Tests the listed commands. `engine/databases/tests.rs` compares the branches with a real shell.

use super::*;

pub const ARGUMENTS: [&str; 2] = ["one", "two 2"];
pub const VARIABLES: [(&str, &str); 2] = [("DIR", "/a b"), ("EMPTY", "")];

pub fn words(script: &str) -> Vec<Vec<String>> {
    let commands = commands(
        script,
        &ARGUMENTS.map(String::from),
        &Variables::from_iter(VARIABLES),
        &mut { usize::MAX },
    );
    let words = commands.into_iter().map(|command| command.words);
    Vec::from_iter(words.filter(|words| !["[", "[[", "test", "for"].contains(&words[0].as_str())))
}

/// Separates words by `,` and commands by `;`.
fn list(script: &str) -> String {
    let lines = Vec::from_iter(words(script).iter().map(|words| words.join(",")));
    lines.join(";").replace(UNKNOWN, "?")
}

#[test]
fn expands_words_as_the_shell_does() {
    for (script, expected) in [
        (r#"a 'b c' "" d\ e "\n\"""#, r#"a,b c,,d e,\n""#),
        (r#"a $DIR "$DIR/c" $EMPTY ${DIR}x"#, "a,/a,b,/a b/c,/a,bx"),
        (r#"a "${NONE:-/d}" ${EMPTY:-e} $NONE ${DIR%b} $PWD"#, "a,/d,e,?,?"),
        ("a ${DIR:+b $1} ${NONE:+c} ${EMPTY:+d}", "a,b,one"),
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
        ("case $(x) in\n a|b) c;;\n (*) d\nesac; e", "c;d;e"),
        ("a() { b; }\nc () {\n d=(\n e f\n)\n}", "b"),
        ("a <<-'END' >b\n\tc isn't run\n\tEND\nd <<<e\nf", "a;d;f"),
    ] {
        assert_eq!(list(script), expected, "{script}");
    }
}

#[test]
fn a_branch_that_rests_on_a_guess_counts_as_taken() {
    for start in [
        ". /env",
        "x && NONE=a",
        "f() { NONE=a; }",
        "function f {\n export \"$1\"=a\n}",
        "x && OTHER=a; NONE=$OTHER",
        "for NONE in a; do x; done",
        "x || exit; (exit); f() { exec x; }; shift",
    ] {
        let listed = list(&format!("{start}\nif [ -z \"$NONE\" ]; then a; else b; fi"));
        assert!(listed.ends_with("a;b"), "{start}: {listed}");
    }
    assert_eq!(list("f() { [ \"$1\" = x ] && a; }"), "a");
}

#[test]
fn an_assignment_that_may_not_run_is_a_default() {
    assert_eq!(list("export DIR=$DIR/c; a \"$DIR\""), "a,/a b/c");
    assert_eq!(
        list("x || DIR=c; if y; then DIR=d B=e; fi; a $DIR $B"),
        "x;y;a,/a,b,e"
    );
    assert_eq!(list("for x in y; do z; done; DIR=c; a $DIR"), "z;a,c");
}

#[test]
fn a_script_may_end_anywhere() {
    let script = "ä() { b \"ö${c:-$(d `e`)}\" 'ü' <<E\n\\ä\nE\n}; ${ä} ${a:=}; case ä in ö) ;; esac; f";
    for (end, _) in script.char_indices() {
        assert!(!list(&script[..end]).ends_with(";f"));
    }
    assert!(list(script).ends_with(";f"));
}
