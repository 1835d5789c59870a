//! A generated section of a document, between two marks.

use anyhow::{Context, Result};

use xtask::shell::root;

/// The line after each section.
const END: &str = "<!-- end -->\n";

/// The place of a section.
pub(crate) struct Section {
    /// The path of the document in the workspace.
    pub(crate) document: &'static str,
    /// The line before the section.
    pub(crate) begin: &'static str,
}

impl Section {
    pub(crate) fn read(&self) -> Result<String> {
        Ok(self.split(&self.text()?)?[1].to_owned())
    }

    /// Replaces the section. The rest of the document stays.
    pub(crate) fn write(&self, section: &str) -> Result<()> {
        let text = self.text()?;
        let [before, _, after] = self.split(&text)?;
        std::fs::write(root().join(self.document), [before, self.begin, section, END, after].concat())?;
        Ok(())
    }

    fn text(&self) -> Result<String> {
        std::fs::read_to_string(root().join(self.document)).context(self.document)
    }

    fn split<'t>(&self, text: &'t str) -> Result<[&'t str; 3]> {
        let missing = |mark: &str| format!("{} has no line {}", self.document, mark.trim());
        let (before, rest) = text.split_once(self.begin).with_context(|| missing(self.begin))?;
        let (section, after) = rest.split_once(END).with_context(|| missing(END))?;
        Ok([before, section, after])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_is_split_at_its_marks() {
        let section = Section { document: "a.md", begin: "<!-- begin -->\n" };
        let text = "before\n<!-- begin -->\nold\n<!-- end -->\nafter\n";
        assert_eq!(section.split(text).expect("marks"), ["before\n", "old\n", "after\n"]);
        let error = section.split("before\n<!-- begin -->\nold\n").expect_err("no end");
        assert_eq!(error.to_string(), "a.md has no line <!-- end -->");
    }
}
