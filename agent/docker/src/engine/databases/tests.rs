//! Compares the branches that Skep takes in a script with those of a real shell.

use crate::core::shell_script::tests::{ARGUMENTS, VARIABLES, words};

#[test]
fn decided_branches_are_those_of_a_real_shell() {
    let conditions = [
        r#"[ -z "$NONE" ]"#,
        r#"test -n "$EMPTY""#,
        r#"[ "$1" = one ]"#,
        r#"! [ "${NONE:-a}" != a ]"#,
        r#"[ "$DIR" ] && [ ! "$2" ]"#,
        "[ $EMPTY ] ||\n [ -n \"$3\" ]",
    ];
    let shapes = [
        "if A; then echo 1; elif B; then echo 2; else echo 3; fi",
        "if A\nthen\n X=b\nfi\ncase $X in\n a|b) B || echo 1;;\n *) echo 2\nesac\necho 3",
        "A && { echo 1; exit; }; B && echo 2 || echo 3",
    ];
    for (shape, first, second) in (shapes.iter()).flat_map(|shape| {
        conditions
            .iter()
            .flat_map(move |first| conditions.map(|second| (shape, first, second)))
    }) {
        let script = shape.replacen('B', second, 1).replacen('A', first, 1);
        let mut shell = std::process::Command::new("/bin/sh");
        shell.args(["-c", &script, "sh"]).args(ARGUMENTS);
        let output = String::from_utf8(shell.env_clear().envs(VARIABLES).output().unwrap().stdout).unwrap();
        let listed = words(&script);
        let listed = Vec::from_iter(listed.iter().filter_map(|words| words.get(1)));
        // The status of `echo` is unknown, so the branch after it is listed too.
        let is_exact = !script.contains("echo 2 ||") || !output.contains('2');
        let printed = Vec::from_iter(output.lines());
        assert!(
            listed.len() >= printed.len() && listed[..printed.len()] == printed,
            "{script}"
        );
        assert!(!is_exact || listed.len() == printed.len(), "{script}");
    }
}
