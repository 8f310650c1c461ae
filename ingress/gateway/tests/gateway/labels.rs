//! Tests that the table of labels in `docs/reference/gateway-labels.md` matches the program's list.
//! `INSTA_UPDATE=always` rewrites the table.

use std::fs;

use skep_routing::known_labels;

const BEGIN: &str = "<!-- labels -->\n";
const END: &str = "<!-- end of labels -->";

#[test]
fn the_documentation_has_all_labels() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/gateway-labels.md"
    );
    let text = fs::read_to_string(path).unwrap();
    let (before, rest) = text.split_once(BEGIN).unwrap();
    let (table, after) = rest.split_once(END).unwrap();
    let expected = known_labels::markdown();
    if table != expected && std::env::var("INSTA_UPDATE").is_ok_and(|update| update == "always") {
        fs::write(path, format!("{before}{BEGIN}{expected}{END}{after}")).unwrap();
        return;
    }
    assert_eq!(table, expected, "run this test with INSTA_UPDATE=always");
}
