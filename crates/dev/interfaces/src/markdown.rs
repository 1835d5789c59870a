//! Tables in Markdown, from the texts of the code.

/// A table with these headings.
pub(crate) fn table<const N: usize>(
    headings: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let head = format!("| {} |\n|{}\n", headings.join(" | "), "---|".repeat(N));
    let line = |row: [String; N]| format!("| {} |\n", row.map(|cell| cell.replace('|', "\\|")).join(" | "));
    rows.into_iter().map(line).fold(head, |table, line| table + &line)
}

/// A text for a terminal or a doc comment, on one line. Flags become code, and no other character becomes markup.
pub(crate) fn prose(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    // Every second part is between backticks, so it is code already.
    let part = |(index, part): (usize, &str)| match index % 2 {
        0 => part.split(' ').map(word).collect::<Vec<_>>().join(" "),
        _ => part.to_owned(),
    };
    line.split('`').enumerate().map(part).collect::<Vec<_>>().join("`")
}

fn word(word: &str) -> String {
    let name = word.trim_end_matches(['.', ',', ':', ';', ')']);
    if name.starts_with("--") || name.contains("://") {
        return word.replacen(name, &format!("`{name}`"), 1);
    }
    word.replace('<', "&lt;").replace('*', "\\*").replace('[', "\\[")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_of_the_code_become_no_markup() {
        assert_eq!(
            prose("With --join,\n  see <a> or `<b> --c`: dns://d."),
            "With `--join`, see &lt;a> or `<b> --c`: `dns://d`."
        );
        assert_eq!(
            table(["a", "b"], [["1|2".to_owned(), String::new()]]),
            "| a | b |\n|---|---|\n| 1\\|2 |  |\n"
        );
    }
}
