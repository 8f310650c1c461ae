//! Shortens the error output of `nft` and `iptables`, because `nft` prints several lines for every unexpected
//! word.

/// Extracts the first error message from the output, together with the script line that nft refused.
pub fn first_error(output: &str) -> String {
    let lines: Vec<&str> = output.lines().map(str::trim).collect();
    // Lines that start with `#` are warnings. iptables prints them if another variant (such as
    // iptables-legacy) has rules.
    let mut messages = lines
        .iter()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let Some(first) = lines.iter().position(|line| line.contains("Error: ")) else {
        return messages.next().map(ToString::to_string).unwrap_or_default();
    };
    let reason = lines[first]
        .split_once("Error: ")
        .map_or("", |(_, reason)| reason);
    // nft prints a row of ^ under the line that it refuses.
    let is_mark = |line: &&str| !line.is_empty() && line.chars().all(|c| "^~ ".contains(c));
    let refused_line = lines[first..]
        .windows(2)
        .find(|pair| is_mark(&pair[1]))
        .map(|pair| pair[0]);
    match refused_line {
        Some(refused_line) => format!("{reason} in \"{refused_line}\""),
        None => reason.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_first_error_on_one_line() {
        // This is the output of nft 1.1.7.
        let printed = "/dev/stdin:2:8-13: Error: syntax error, unexpected tunnel\nexpected any of: <string>, last\n\tchain tunnel {\n\
                       \t      ^^^^^^\n/dev/stdin:3:2-5: Error: syntax error, unexpected type\n";
        assert_eq!(
            first_error(printed),
            "syntax error, unexpected tunnel in \"chain tunnel {\""
        );
        let kernel = "/dev/stdin:1:1-2: Error: Could not process rule: No such file or directory\ntable ip a\n^^^^^^^^^^\n";
        assert_eq!(
            first_error(kernel),
            "Could not process rule: No such file or directory in \"table ip a\""
        );
        let iptables = "# Warning: iptables-legacy tables present, use iptables-legacy to see them\n\
                        iptables v1.8.9 (nf_tables): unknown option \"--x\"\nTry `iptables -h' for more information.\n";
        assert_eq!(
            first_error(iptables),
            "iptables v1.8.9 (nf_tables): unknown option \"--x\""
        );
        assert_eq!(first_error(""), "");
    }
}
