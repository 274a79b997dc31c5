//! Lays rows out in aligned columns without borders.

/// Returns the lines of a table. A column whose title begins with `>` is aligned to the right, and an empty cell shows
/// a dash.
pub(super) fn draw(titles: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let heading = titles.iter().map(|title| title.trim_start_matches('>').to_owned()).collect();
    let rows: Vec<Vec<String>> = [heading].into_iter().chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..titles.len()).map(width).collect();

    let line = |row: &Vec<String>| {
        let cells = row.iter().zip(titles).zip(&widths).map(|((cell, title), &width)| {
            let cell = if cell.is_empty() { "-" } else { cell };
            if title.starts_with('>') { format!("{cell:>width$}") } else { format!("{cell:width$}") }
        });
        format!("{}\n", cells.collect::<Vec<_>>().join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}
