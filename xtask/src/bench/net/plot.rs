//! Plots the ratios that `bench net` measured as an SVG image. Each ratio is a dot with its confidence
//! interval, on a log2 axis.

use crate::bench::statistics::Median;

/// A metric, with the ratio of each candidate.
pub struct Line {
    pub name: String,
    pub ratios: Vec<Option<Median>>,
}

/// A palette that suits most colour-blind readers (Okabe and Ito).
const COLOURS: [&str; 6] = ["#000000", "#e69f00", "#0072b2", "#d55e00", "#009e73", "#cc79a7"];
const LEFT_MARGIN: f64 = 190.0;
const WIDTH: f64 = 560.0;
const TOP_MARGIN: f64 = 70.0;
const ROW_HEIGHT: f64 = 14.0;
const GAP: f64 = 10.0;
/// The axis ranges from 2 to the power of minus this value to 2 to the power of this value.
const MAX_EXPONENT: f64 = 3.0;

fn x(ratio: f64) -> f64 {
    let exponent = ratio.log2().clamp(-MAX_EXPONENT, MAX_EXPONENT);
    LEFT_MARGIN + WIDTH * (exponent + MAX_EXPONENT) / (2.0 * MAX_EXPONENT)
}

pub fn svg(title: &str, sides: &[&str], lines: &[Line]) -> String {
    let block = ROW_HEIGHT * sides.len() as f64 + GAP;
    let bottom = TOP_MARGIN + block * lines.len() as f64;
    let width = LEFT_MARGIN + WIDTH + 30.0;
    let height = bottom + 30.0;
    let mut parts = vec![
        format!(
            r#"<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" font-family="sans-serif" font-size="12">"#
        ),
        r##"<rect width="100%" height="100%" fill="#ffffff"/>"##.to_string(),
        text(10.0, 20.0, "#000000", title),
    ];
    for (number, side) in sides.iter().enumerate() {
        parts.push(text(
            LEFT_MARGIN + 100.0 * number as f64,
            42.0,
            colour(number),
            side,
        ));
    }
    for power in -3..=3_i32 {
        let ratio = 2.0_f64.powi(power);
        let at = x(ratio);
        let shade = if power == 0 { "#000000" } else { "#cccccc" };
        parts.push(format!(
            r#"<line x1="{at:.1}" x2="{at:.1}" y1="{TOP_MARGIN}" y2="{bottom}" stroke="{shade}"/>"#
        ));
        parts.push(text(at - 8.0, bottom + 16.0, "#000000", &ratio.to_string()));
    }
    for (number, line) in lines.iter().enumerate() {
        let top = TOP_MARGIN + block * number as f64;
        parts.push(text(10.0, top + block / 2.0, "#000000", &line.name));
        for (side, ratio) in line.ratios.iter().enumerate() {
            if let Some(ratio) = ratio {
                parts.push(dot(
                    ratio,
                    top + GAP / 2.0 + ROW_HEIGHT * (side as f64 + 0.5),
                    colour(side),
                ));
            }
        }
    }
    parts.push("</svg>\n".to_string());
    parts.join("\n")
}

fn colour(side: usize) -> &'static str {
    COLOURS[side % COLOURS.len()]
}

fn dot(ratio: &Median, y: f64, colour: &str) -> String {
    let [low, at, high] = [ratio.low, ratio.value, ratio.high].map(x);
    format!(
        r#"<line x1="{low:.1}" x2="{high:.1}" y1="{y:.1}" y2="{y:.1}" stroke="{colour}" stroke-width="2"/><circle cx="{at:.1}" cy="{y:.1}" r="4" fill="{colour}"/>"#
    )
}

fn text(x: f64, y: f64, colour: &str, label: &str) -> String {
    let label = label.replace('&', "&amp;").replace('<', "&lt;");
    format!(r#"<text x="{x:.1}" y="{y:.1}" fill="{colour}">{label}</text>"#)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_is_the_middle_and_what_is_too_far_stays_on_the_paper() {
        assert_eq!(x(1.0), LEFT_MARGIN + WIDTH / 2.0);
        assert_eq!((x(0.0), x(1000.0)), (LEFT_MARGIN, LEFT_MARGIN + WIDTH));
        let ratio = Median {
            value: 2.0,
            low: 1.0,
            high: 4.0,
        };
        let lines = [Line {
            name: "a < b".to_string(),
            ratios: vec![Some(ratio), None],
        }];
        let picture = svg("c & d", &["one", "other"], &lines);
        assert!(picture.contains("a &lt; b") && picture.contains("c &amp; d"));
        assert_eq!(picture.matches("<circle").count(), 1);
        assert_eq!(picture.matches("<svg").count(), picture.matches("</svg>").count());
    }
}
