//! Prepares PEM text that people have joined or pasted for rustls's parser.

/// Starts each block on a line of its own, and removes indentation. The parser skips all other blocks, such as the
/// second one in the output of `cat` if the first file has no final newline.
pub fn separate_blocks(text: &str) -> String {
    let text = text.replace("-----BEGIN ", "\n-----BEGIN ");
    text.lines().flat_map(|line| [line.trim(), "\n"]).collect()
}
