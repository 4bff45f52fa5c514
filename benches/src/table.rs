//! A table for the terminal, whose rows are grouped in sections.

use std::{fmt, time::Duration};

/// The results of a comparison. Columns and rows without any result are omitted.
#[derive(Debug)]
pub(crate) struct Table {
    title: String,
    columns: Vec<String>,
    rows: Vec<Row>,
}

#[derive(Debug)]
struct Row {
    section: &'static str,
    label: String,
    /// One cell per column, empty where nothing was measured.
    cells: Vec<String>,
}

impl Table {
    pub(crate) fn new(title: String, columns: impl Iterator<Item = String>) -> Self {
        Self { title, columns: columns.collect(), rows: Vec::new() }
    }

    pub(crate) fn put(&mut self, section: &'static str, label: &str, column: usize, cell: String) {
        let is_wanted = |row: &Row| row.section == section && row.label == label;
        let place = self.rows.iter().position(is_wanted).unwrap_or_else(|| {
            // Insert after the last row of the same section.
            let last = self.rows.iter().rposition(|row| row.section == section);
            let place = last.map_or(self.rows.len(), |last| last + 1);
            let cells = vec![String::new(); self.columns.len()];
            self.rows.insert(place, Row { section, label: label.into(), cells });
            place
        });
        if let Some(place) = self.rows[place].cells.get_mut(column) {
            *place = cell;
        }
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |column: &usize| self.rows.iter().any(|row| !row.cells[*column].is_empty());
        let shown: Vec<usize> = (0..self.columns.len()).filter(shown).collect();
        let width = |column: usize| {
            1 + widest(self.rows.iter().map(|row| &row.cells[column]).chain([&self.columns[column]]))
        };
        let label_width =
            (2 + widest(self.rows.iter().map(|row| &row.label))).max(self.title.chars().count());
        if shown.is_empty() {
            return Ok(());
        }
        write!(f, "\n{:label_width$}", self.title)?;
        for column in &shown {
            write!(f, " {:>1$}", self.columns[*column], width(*column))?;
        }
        writeln!(f)?;
        let mut section = "";
        for row in &self.rows {
            if row.section != section {
                section = row.section;
                writeln!(f, "{section}")?;
            }
            write!(f, "  {:<1$}", row.label, label_width - 2)?;
            for column in &shown {
                let cell = Some(&*row.cells[*column]).filter(|cell| !cell.is_empty());
                write!(f, " {:>1$}", cell.unwrap_or("-"), width(*column))?;
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

fn widest<'a>(texts: impl Iterator<Item = &'a String>) -> usize {
    texts.map(|text| text.chars().count()).max().unwrap_or(0)
}

/// Formats an integer with thousands separators: `12,345`.
pub(crate) fn number(value: f64) -> String {
    let digits = format!("{value:.0}");
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a duration with three significant digits and a unit: `1.25 ms`.
pub(crate) fn duration(value: Duration) -> String {
    let seconds = value.as_secs_f64();
    let (value, unit) = match seconds {
        ..1e-3 => (seconds * 1e6, "µs"),
        ..1.0 => (seconds * 1e3, "ms"),
        _ => (seconds, "s"),
    };
    let decimals = match value {
        ..9.995 => 2,
        ..99.95 => 1,
        _ => 0,
    };
    format!("{value:.decimals$} {unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_times_are_readable() {
        assert_eq!([7.4, 999.0, 1_000.0, 1_234_567.0].map(number), ["7", "999", "1,000", "1,234,567"]);
        let times = [4_567, 98_760, 123_456, 1_234_567, 12_345_678_901].map(Duration::from_nanos);
        assert_eq!(times.map(duration), ["4.57 µs", "98.8 µs", "123 µs", "1.23 ms", "12.3 s"]);
    }

    #[test]
    fn rows_and_columns_without_results_are_omitted() {
        let mut table = Table::new("letters".into(), ["a", "b", "c"].map(String::from).into_iter());
        assert_eq!(table.to_string(), "");
        table.put("speed", "alone", 0, "1".into());
        table.put("latency", "alone", 0, "2".into());
        table.put("speed", "together", 2, "3".into());
        let expected = "
letters     a  c
speed
  alone     1  -
  together  -  3
latency
  alone     2  -
";
        assert_eq!(table.to_string(), expected);
    }
}
