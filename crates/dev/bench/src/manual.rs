//! Records results at the end of the manual's benchmark page. A new result replaces the section with the same title.

use anyhow::{Context, Result};
use xtask::shell::root;

const PAGE: &str = "docs/reference/benchmarks.md";
const CHAPTER: &str = "\n## Recorded runs\n";
const SECTION: &str = "\n### ";

pub(crate) fn record(title: &str, text: &str) -> Result<()> {
    let path = root().join(PAGE);
    let page = std::fs::read_to_string(&path).context(PAGE)?;
    std::fs::write(path, with_section(&page, title, text)).context(PAGE)
}

fn with_section(page: &str, title: &str, text: &str) -> String {
    let (before, recorded) = page.split_once(CHAPTER).unwrap_or((page, ""));
    let new = format!("{title}\n\n{text}");
    let mut sections: Vec<&str> = recorded.split(SECTION).collect();
    match sections.iter_mut().find(|section| section.lines().next() == Some(title)) {
        Some(section) => *section = &new,
        None => sections.push(&new),
    }
    [before, CHAPTER, &sections.join(SECTION)].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_replaces_only_its_own_section() {
        let mut page = "# Page\n\n### a\n".to_owned();
        for (title, text) in [("a", "1\n"), ("ab", "2\n"), ("a", "3\n")] {
            page = with_section(&page, title, text);
        }
        assert_eq!(page, "# Page\n\n### a\n\n## Recorded runs\n\n### a\n\n3\n\n### ab\n\n2\n");
    }
}
