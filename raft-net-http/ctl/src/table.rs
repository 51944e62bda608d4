//! Human-readable tables.

use raft_actor_client::printable;
use unicode_width::UnicodeWidthStr;

/// Formats rows below a heading. Each column is as wide as its widest cell. There are no lines between the
/// columns, so that tools such as `awk` can read them. Cells are made [`printable`].
pub fn table(heading: &[&str], rows: &[Vec<String>]) -> String {
    let rows: Vec<Vec<String>> =
        rows.iter().map(|row| row.iter().map(|cell| printable(cell)).collect()).collect();
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.width());
        cells.chain(heading.get(column).map(|cell| cell.width())).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..heading.len()).map(width).collect();
    let heading = heading.iter().map(|cell| (*cell).to_owned()).collect::<Vec<_>>();
    let mut text = String::new();
    for row in std::iter::once(&heading).chain(&rows) {
        let cells =
            row.iter().zip(&widths).map(|(cell, width)| cell.clone() + &" ".repeat(width - cell.width() + 2));
        text.push_str(cells.collect::<String>().trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    #[test]
    fn wide_and_combining_characters_keep_the_columns_aligned() {
        let rows = ["日本", "e\u{301}"].map(|key| vec![key.to_owned(), "1".to_owned()]);
        assert_eq!(super::table(&["KEY", "N"], &rows), "KEY   N\n日本  1\ne\u{301}     1\n");
    }
}
