//! Tables and paragraphs of Markdown.

/// Longest line of prose in a page.
const WIDTH: usize = 130;

/// A table, row by row.
pub struct Table {
    text: String,
}

impl Table {
    pub fn new(columns: &[&str]) -> Table {
        let mut table = Table { text: String::new() };
        table.row(columns);
        table.text += "|";
        table.text += &"---|".repeat(columns.len());
        table.text.push('\n');
        table
    }

    /// Adds a row. Line breaks in a cell become blanks.
    pub fn row(&mut self, cells: &[&str]) {
        self.text.push('|');
        for cell in cells {
            let words: Vec<&str> = cell.split_whitespace().collect();
            // A vertical bar would end the cell, also in a code span.
            self.text += &format!(" {} |", words.join(" ").replace('|', "\\|"));
        }
        self.text.push('\n');
    }

    pub fn text(&self) -> &str {
        &self.text
    }
}

/// Breaks a paragraph into lines of at most 130 characters, which end with a line break.
pub fn wrap(paragraph: &str) -> String {
    let mut text = String::new();
    let mut length = 0;
    for word in paragraph.split_whitespace() {
        let width = word.chars().count();
        if length > 0 && length + 1 + width > WIDTH {
            text.push('\n');
            length = 0;
        }
        if length > 0 {
            text.push(' ');
            length += 1;
        }
        text += word;
        length += width;
    }
    text.push('\n');
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_stays_a_cell() {
        let mut table = Table::new(&["A", "B"]);
        table.row(&["`x|y`", "two\n\nlines"]);
        assert_eq!(table.text(), "| A | B |\n|---|---|\n| `x\\|y` | two lines |\n");
    }

    #[test]
    fn lines_are_filled_up_to_the_width() {
        let words = ["word"; 60].join(" ");
        let wrapped = wrap(&words);
        let lengths: Vec<usize> = wrapped.lines().map(str::len).collect();
        assert_eq!(lengths, [129, 129, 39]);
        assert_eq!(wrapped.split_whitespace().count(), 60);
        assert_eq!(wrap(&"x".repeat(200)), "x".repeat(200) + "\n");
    }
}
