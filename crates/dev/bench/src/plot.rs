//! Bars in SVG: the processor time of each system against the first one, in groups by load.

use std::fmt::Write;

use crate::report::{Cell, Row};

const WIDTH: f64 = 900.0;
/// The left and the right end of the longest bar.
const LEFT: f64 = 230.0;
const RIGHT: f64 = 650.0;
const BAR: f64 = 16.0;
const GAP: f64 = 14.0;
const TOP: f64 = 34.0;

/// The colours of a light page, and those of a dark one. A page that ignores the reader's choice still shows the plot on
/// its own ground. Slipring has the colour `o`.
const STYLE: &str = "\
<style>
text { font: 13px system-ui, sans-serif; fill: #24292f }
.g { fill: #ffffff }
.p0 { fill: #8c959f } .p1 { fill: #afb8c1 } .p2 { fill: #6e7781 } .o { fill: #0969da }
@media (prefers-color-scheme: dark) {
text { fill: #e6edf3 } .g { fill: #0d1117 } .o { fill: #4493f8 }
}
</style>
";

/// Draws all rows. A group shares its scale with the others, so long bars are bad everywhere.
pub(crate) fn svg(rows: &[Row<'_>]) -> String {
    let longest = rows.iter().flat_map(|row| &row.cells).map(|cell| cell.ratio.median).fold(1.0, f64::max);
    let unit = (RIGHT - LEFT) / longest;
    let (mut bars, mut y) = (String::new(), TOP);
    for row in rows {
        add(&mut bars, format_args!("<text x=\"8\" y=\"{:.0}\">{}</text>", y + 13.0, escape(row.load)));
        for (index, cell) in row.cells.iter().enumerate() {
            add(&mut bars, format_args!("{}", bar(cell, index, y, unit)));
            y += BAR + 2.0;
        }
        y += GAP;
    }
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {y:.0}\" width=\"{WIDTH}\" height=\"{y:.0}\">\n\
         {STYLE}<rect class=\"g\" width=\"100%\" height=\"100%\"/>\n\
         <text x=\"8\" y=\"20\">Processor time per operation. Shorter bars are better.</text>\n\
         {bars}</svg>\n"
    )
}

fn bar(cell: &Cell<'_>, index: usize, y: f64, unit: f64) -> String {
    let class = if cell.system.starts_with("Slipring") { "o".to_owned() } else { format!("p{}", index % 3) };
    let length = cell.ratio.median * unit;
    let label = format!("{}: {:.2} us, × {:.2}", cell.system, cell.cpu_us.median, cell.ratio.median);
    format!(
        "<rect class=\"{class}\" x=\"{LEFT}\" y=\"{y:.0}\" width=\"{length:.1}\" height=\"{BAR}\"/>\
         <text x=\"{:.0}\" y=\"{:.0}\">{}</text>",
        LEFT + length + 6.0,
        y + 13.0,
        escape(&label)
    )
}

fn add(text: &mut String, line: std::fmt::Arguments<'_>) {
    writeln!(text, "{line}").expect("a text takes every line");
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::Spread;

    #[test]
    fn the_longest_bar_fills_the_width() {
        let cell = |system, ratio| Cell {
            system,
            per_second: Spread { median: 1.0, min: 1.0, max: 1.0 },
            cpu_us: Spread { median: ratio, min: ratio, max: ratio },
            ratio: Spread { median: ratio, min: ratio, max: ratio },
            latencies_us: Vec::new(),
        };
        let row = Row { load: "GET & SET", cells: vec![cell("Redis 7", 1.0), cell("Slipring 1", 4.0)] };
        let svg = svg(&[row]);
        assert!(svg.contains("GET &amp; SET") && svg.contains("Slipring 1: 4.00 us, × 4.00"));
        assert!(svg.contains(&format!("width=\"{:.1}\"", RIGHT - LEFT)));
        assert!(svg.contains(&format!("width=\"{:.1}\"", (RIGHT - LEFT) / 4.0)));
    }
}
