//! Generates the tables of findings in `docs/reference/troubleshooting.md`. The ids are stable, so a change
//! fails the test until `UPDATE_GOLDEN=1` rewrites the page.

use std::fs;

use skep_model::api::finding::FindingId;

use super::{assert_golden, root};

const PAGE: &str = "docs/reference/troubleshooting.md";
const TABLE_HEADER_END: &str = "|---|---|\n";

#[test]
fn the_tables_are_up_to_date() {
    let mut page = fs::read_to_string(root().join(PAGE)).unwrap();
    for (section, findings) in FindingId::SECTIONS {
        let heading = page.find(&format!("\n### {section}\n")).unwrap();
        let start = heading + page[heading..].find(TABLE_HEADER_END).unwrap() + TABLE_HEADER_END.len();
        let end = page[start..]
            .find("\n\n")
            .map_or(page.len(), |length| start + length + 1);
        let rows = findings.iter().map(|[id, text]| format!("| `{id}` | {text} |\n"));
        page.replace_range(start..end, &rows.collect::<String>());
    }
    assert_golden(PAGE, &page);
}
