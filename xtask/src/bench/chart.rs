//! Draws a benchmark's ratios as a bar chart in SVG. `docs/reference/benchmarks.md` shows such charts.

use super::statistics::Median;

/// A ratio for which higher is better.
pub struct Bar {
    pub label: String,
    pub ratio: Median,
}

/// The colours of a ratio of at least 1, and of a lower one. They suit colour-blind readers (Okabe and Ito).
const WIN_COLOUR: &str = "#0072b2";
const LOSS_COLOUR: &str = "#e69f00";

// All sizes are in pixels.
const LEFT_MARGIN: f64 = 200.0;
const RIGHT_MARGIN: f64 = 60.0;
const TOP_MARGIN: f64 = 56.0;
const BOTTOM_MARGIN: f64 = 30.0;
const AXIS_WIDTH: f64 = 440.0;
const ROW_HEIGHT: f64 = 28.0;
const BAR_HEIGHT: f64 = 18.0;

/// Returns the chart. Each bar has a line for its confidence interval. `reference` names the ratio 1.
pub fn svg(title: &str, reference: &str, bars: &[Bar]) -> String {
    let max = bars.iter().map(|bar| bar.ratio.high).fold(1.25, f64::max);
    let x = |ratio: f64| LEFT_MARGIN + AXIS_WIDTH * ratio / max;
    let bottom = TOP_MARGIN + ROW_HEIGHT * bars.len() as f64;
    let width = LEFT_MARGIN + AXIS_WIDTH + RIGHT_MARGIN;
    let height = bottom + BOTTOM_MARGIN;
    let mut elements = vec![
        format!(
            r#"<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" font-family="sans-serif" font-size="13">"#
        ),
        r#"<rect width="100%" height="100%" fill="white"/>"#.to_string(),
        text(12.0, 24.0, r#"font-size="15" font-weight="bold""#, title),
        text(12.0, 43.0, r#"fill="dimgray""#, "Higher is better."),
    ];
    for (row, Bar { label, ratio }) in bars.iter().enumerate() {
        let middle = TOP_MARGIN + ROW_HEIGHT * (row as f64 + 0.5);
        let colour = if ratio.value >= 1.0 {
            WIN_COLOUR
        } else {
            LOSS_COLOUR
        };
        let top = middle - BAR_HEIGHT / 2.0;
        let length = x(ratio.value) - LEFT_MARGIN;
        let value_x = x(ratio.high.max(1.0)) + 8.0;
        elements.extend([
            text(LEFT_MARGIN - 8.0, middle + 4.0, r#"text-anchor="end""#, label),
            format!(r#"<rect x="{LEFT_MARGIN}" y="{top}" width="{length:.1}" height="{BAR_HEIGHT}" fill="{colour}"/>"#),
            format!(r#"<path d="M{:.1} {middle}H{:.1}" stroke="black"/>"#, x(ratio.low), x(ratio.high)),
            text(value_x, middle + 4.0, r#"font-weight="bold""#, &format!("{:.2}", ratio.value)),
        ]);
    }
    let one = x(1.0);
    elements.extend([
        format!(r#"<path d="M{one:.1} {TOP_MARGIN}V{bottom}" stroke="black" stroke-dasharray="4 3"/>"#),
        text(
            one,
            bottom + 18.0,
            r#"text-anchor="middle""#,
            &format!("{reference} = 1"),
        ),
        "</svg>\n".to_string(),
    ]);
    elements.join("\n")
}

fn text(x: f64, y: f64, attributes: &str, content: &str) -> String {
    let content = content.replace('&', "&amp;").replace('<', "&lt;");
    format!(r#"<text x="{x:.1}" y="{y:.1}" {attributes}>{content}</text>"#)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_are_proportional_and_a_loss_has_its_own_colour() {
        let bar = |label: &str, value| Bar {
            label: label.to_string(),
            ratio: Median {
                value,
                low: value,
                high: value,
            },
        };
        let chart = svg("c & d", "peer", &[bar("a < b", 2.0), bar("slow", 0.5)]);
        assert!(chart.contains("a &lt; b") && chart.contains("c &amp; d"));
        assert!(chart.contains(&format!(r#"width="440.0" height="18" fill="{WIN_COLOUR}""#)));
        assert!(chart.contains(&format!(r#"width="110.0" height="18" fill="{LOSS_COLOUR}""#)));
    }
}
