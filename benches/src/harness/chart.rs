//! Draws the table as a grid of bar charts: one panel for each workload and column.

use std::error::Error;

use plotters::{coord::Shift, prelude::*};

use super::{
    disk,
    figures::{COLUMNS, Row, Section},
};

const MARGIN: i32 = 16;
const LINE: i32 = 18;
const NAME_WIDTH: i32 = 170;
const PANEL_WIDTH: i32 = 140;
const BAR_WIDTH: i32 = 124;
const BAR: RGBColor = RGBColor(140, 190, 235);
const REFERENCE_BAR: RGBColor = RGBColor(205, 205, 205);
const KEY: &str = "Higher is better for commits/s and catch-up, and lower for the rest. Each panel has its \
                   own linear scale; a pointed bar exceeds it.";

type Canvas<'a> = DrawingArea<SVGBackend<'a>, Shift>;

/// Returns an SVG document.
pub(super) fn draw(title: &str, sections: &[Section], warnings: &[&str]) -> Result<String, Box<dyn Error>> {
    let lines = sections.iter().map(|section| section.rows.len() + 2).sum::<usize>() + warnings.len() + 3;
    let size = (left_of(COLUMNS.len()), 2 * MARGIN + LINE * i32::try_from(lines)?);
    let mut svg = String::new();
    let canvas = SVGBackend::with_string(&mut svg, (size.0 as u32, size.1 as u32)).into_drawing_area();
    canvas.fill(&WHITE)?;
    let plain = TextStyle::from(("sans-serif", 15));
    let bold = TextStyle::from(("sans-serif", 15, FontStyle::Bold));

    let mut top = MARGIN;
    canvas.draw_text(title, &bold, (MARGIN, top))?;
    for (index, column) in COLUMNS.iter().enumerate() {
        canvas.draw_text(column.heading, &bold, (left_of(index), top))?;
    }
    for Section { workload, rows } in sections {
        top += 2 * LINE;
        canvas.draw_text(workload, &bold, (MARGIN, top))?;
        for row in rows {
            top += LINE;
            canvas.draw_text(&row.name, &plain, (MARGIN, top))?;
            for column in 0..COLUMNS.len() {
                if let Some(figure) = row.figures[column] {
                    let color = if row.name == disk::NAME { REFERENCE_BAR } else { BAR };
                    bar(&canvas, (left_of(column), top), figure / full_scale(rows, column), color)?;
                }
                canvas.draw_text(&row.cell(column), &plain, (left_of(column) + 3, top))?;
            }
        }
    }
    top += LINE;
    for note in [KEY].iter().chain(warnings) {
        top += LINE;
        canvas.draw_text(note, &plain, (MARGIN, top))?;
    }
    canvas.present()?;
    drop(canvas);
    Ok(svg)
}

fn left_of(column: usize) -> i32 {
    MARGIN + NAME_WIDTH + PANEL_WIDTH * i32::try_from(column).expect("few columns")
}

/// The largest figure within ten times the median. An in-memory store would flatten all other bars.
fn full_scale(rows: &[Row], column: usize) -> f64 {
    let mut figures: Vec<f64> = rows.iter().filter_map(|row| row.figures[column]).collect();
    figures.sort_by(f64::total_cmp);
    let limit = 10.0 * figures[figures.len() / 2];
    figures.into_iter().filter(|figure| *figure <= limit).fold(f64::MIN_POSITIVE, f64::max)
}

fn bar(
    canvas: &Canvas<'_>,
    (x, y): (i32, i32),
    fraction: f64,
    color: RGBColor,
) -> Result<(), Box<dyn Error>> {
    let right = x + ((fraction.min(1.0) * f64::from(BAR_WIDTH)) as i32).max(1);
    let tip = if fraction > 1.0 { right + 10 } else { right };
    let top = y - 3;
    let bottom = y + LINE - 5;
    let corners = [(x, top), (right, top), (tip, top.midpoint(bottom)), (right, bottom), (x, bottom)];
    Ok(canvas.draw(&Polygon::new(corners, color.filled()))?)
}
