//! Chooses the widths of a table's columns. Cells wrap between words, so that users can copy a name or an id.

use std::fmt;

use comfy_table::{ColumnConstraint, ContentArrangement, Row, Width, presets};

/// The max width of a table on a terminal, in columns.
const MAX_WIDTH: usize = 120;
/// The spaces around a cell.
const PADDING: usize = 2;

pub struct Table {
    cells: comfy_table::Table,
    wraps: bool,
}

impl Table {
    pub fn new(header: &[&str], wraps: bool) -> Self {
        let mut cells = comfy_table::Table::new();
        cells.load_style(presets::NOTHING);
        if !header.is_empty() {
            cells.set_header(header);
        }
        Self { cells, wraps }
    }

    pub fn add_row(&mut self, row: impl Into<Row>) -> &mut Self {
        self.cells.add_row(row);
        self
    }

    pub fn is_empty(&self) -> bool {
        self.cells.is_empty()
    }

    /// Gives each column the width of its longest word, and shares the remaining width equally among the
    /// columns that can use it. Returns `None` if the longest words do not fit side by side.
    fn column_widths(&self) -> Option<Vec<usize>> {
        let unwrapped = self.cells.column_max_content_widths();
        let mut widths =
            Vec::from_iter((0..unwrapped.len()).map(|column| self.longest_word(column) + PADDING));
        let remaining = MAX_WIDTH.checked_sub(widths.iter().sum())?;
        let mut added = vec![0_usize; widths.len()];
        for _ in 0..remaining {
            let wrapping = (0..widths.len())
                .filter(|column| widths[*column] < usize::from(unwrapped[*column]) + PADDING);
            let Some(column) = wrapping.min_by_key(|column| added[*column]) else {
                break;
            };
            widths[column] += 1;
            added[column] += 1;
        }
        Some(widths)
    }

    fn longest_word(&self, column: usize) -> usize {
        let cells = self.cells.column_cells_with_header_iter(column).flatten();
        let lengths = cells.filter_map(|cell| {
            cell.content()
                .split_whitespace()
                .map(|word| word.chars().count())
                .max()
        });
        lengths.max().unwrap_or(1)
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.wraps {
            return write!(f, "{}", self.cells);
        }
        let to_u16 = |width: usize| u16::try_from(width).unwrap_or(u16::MAX);
        let mut cells = self.cells.clone();
        match self.column_widths() {
            Some(widths) => {
                let fixed = |width| ColumnConstraint::Absolute(Width::Fixed(to_u16(width)));
                cells.set_constraints(widths.into_iter().map(fixed))
            }
            None => cells
                .set_content_arrangement(ContentArrangement::Dynamic)
                .set_width(to_u16(MAX_WIDTH)),
        };
        write!(f, "{cells}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(name: &str, wraps: bool) -> String {
        let mut table = Table::new(&["NODE", "NAME", "USED BY", "NOTE"], wraps);
        table.add_row([
            "n1",
            name,
            &"shop_web, ".repeat(9),
            &"the disk is full; ".repeat(20),
        ]);
        table.to_string()
    }

    #[test]
    fn long_cells_wrap_between_words_and_only_on_a_terminal() {
        let name = "shop_postgres_data.replaced-20261230-204619";
        let wrapped = render(name, true);
        assert!(wrapped.lines().all(|line| line.len() <= MAX_WIDTH), "{wrapped}");
        assert!(wrapped.contains(name) && wrapped.contains("USED BY"), "{wrapped}");
        assert_eq!(wrapped.matches("full").count(), 20, "{wrapped}");
        assert_eq!(render(name, false).lines().count(), 2);
    }

    #[test]
    fn a_word_is_split_if_the_table_cannot_fit_otherwise() {
        let wrapped = render(&"x".repeat(130), true);
        assert!(wrapped.lines().all(|line| line.len() <= MAX_WIDTH), "{wrapped}");
        assert_eq!(wrapped.matches('x').count(), 130, "{wrapped}");
    }

    #[test]
    fn a_narrow_table_looks_the_same_on_a_terminal() {
        let [wrapped, plain] = [true, false].map(|wraps| {
            let mut table = Table::new(&["ACTIVE NODE", "SINCE"], wraps);
            table.add_row(["n1", "2 s ago"]).to_string()
        });
        assert_eq!(wrapped, plain);
    }
}
