//! Generates `docs/reference/drop-reasons.md`. The names are stable, so a change fails the test until
//! `UPDATE_GOLDEN=1` rewrites the page.

use skep_ebpf_loader::DropReason;

use super::{assert_golden, escape};

const INTRODUCTION: &str = "# Drop reasons

<!-- Generated from ebpf/common/src/drop_reason.rs. To update: UPDATE_GOLDEN=1 cargo test -p skep reference -->

To find out why packets are lost, run these commands, and look up the reason below:

```sh
skep net drops                           # how many packets this node has dropped
skep flows --follow --verdict dropped    # who sent them, and to whom
```

The same names are the values of the label `reason` in the metric `skep_dropped_packets_total`. \
A node reports a reason only after its first such packet. Some drops are normal, such as `floating_ip_arp`.

| reason | what was dropped, or why |
|---|---|
";

#[test]
fn the_page_is_up_to_date() {
    let mut reasons = DropReason::ALL.to_vec();
    reasons.sort_by_key(|reason| reason.name());
    let row = |reason: &DropReason| format!("| `{}` | {} |\n", reason.name(), escape(reason.text()));
    let rows: String = reasons.iter().map(row).collect();
    assert_golden("docs/reference/drop-reasons.md", &format!("{INTRODUCTION}{rows}"));
}
