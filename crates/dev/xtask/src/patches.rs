//! Corrections of a release's tests. A patch changes the assertion that no longer holds, so the rest of its test still runs.
//!
//! A patch file has its reason, and then the output of `git diff`. Patches apply in the order of their names.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::git::Index;

/// The only folder of a release that a patch may change.
pub(crate) const TESTS: &str = "tests/";
/// The line that ends the reason.
const DIFF: &str = "diff --git ";

/// Applies the patches in `folder` to a commit, and returns the hash of the resulting tree. No file changes.
pub(crate) fn apply(checkout: &Path, commit: &str, folder: &Path) -> Result<String> {
    let index = Index::of(checkout, commit)?;
    for patch in list(folder)? {
        apply_one(&index, commit, &patch).with_context(|| patch.display().to_string())?;
    }
    index.git(&["write-tree"])
}

fn apply_one(index: &Index, commit: &str, patch: &Path) -> Result<()> {
    let text = std::fs::read_to_string(patch)?;
    let (reason, _) = text.split_once(DIFF).context("it has no diff; append the output of `git diff`")?;
    ensure!(!reason.trim().is_empty(), "it has no reason; say in its first line why the result has changed");
    index
        .git(&["apply", "--cached", &patch.to_string_lossy()])
        .context("it does not apply to the last release; write it again, or delete it")?;
    for change in index.git(&["diff-index", "--cached", "--name-status", commit])?.lines() {
        let is_edited_test = change.strip_prefix("M\t").is_some_and(|file| file.starts_with(TESTS));
        ensure!(is_edited_test, "it may only edit existing files in {TESTS}, but has `{change}`");
    }
    Ok(())
}

fn list(folder: &Path) -> Result<Vec<PathBuf>> {
    // Git keeps no empty folder.
    if !folder.exists() {
        return Ok(Vec::new());
    }
    let mut patches = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        patches.push(entry?.path());
    }
    patches.sort();
    Ok(patches)
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;
    use xtask::shell::output;

    use super::*;

    const TEST: &str = "tests/test_a.py";

    /// A repository with one commit, in which two files have the line `one`.
    struct Repository(TempDir);

    impl Repository {
        fn new() -> Result<Self> {
            let repository = Self(tempfile::tempdir()?);
            std::fs::create_dir(repository.0.path().join(TESTS))?;
            for file in [TEST, "main.rs"] {
                std::fs::write(repository.0.path().join(file), "one\n")?;
            }
            repository.git(&["init"])?;
            repository.git(&["add", "--all"])?;
            repository.git(&["commit", "--no-gpg-sign", "--no-verify", "--message=release"])?;
            Ok(repository)
        }

        fn git(&self, arguments: &[&str]) -> Result<String> {
            let path = self.0.path().to_string_lossy();
            let settings = ["-C", &path, "-c", "user.name=test", "-c", "user.email=test@localhost"];
            output("git", &[&settings, arguments].concat())
        }

        /// The content of the test after these patches.
        fn patched(&self, patches: &[String]) -> Result<String> {
            let folder = tempfile::tempdir()?;
            for (number, patch) in patches.iter().enumerate() {
                std::fs::write(folder.path().join(format!("{number}.patch")), patch)?;
            }
            let tree = apply(self.0.path(), "HEAD", folder.path())?;
            self.git(&["show", &format!("{tree}:{TEST}")])
        }
    }

    fn patch(reason: &str, file: &str, old: &str, new: &str) -> String {
        format!(
            "{reason}\n{DIFF}a/{file} b/{file}\n--- a/{file}\n+++ b/{file}\n@@ -1 +1 @@\n-{old}\n+{new}\n"
        )
    }

    #[test]
    fn patches_apply_in_order_and_leave_the_checkout_alone() -> Result<()> {
        let repository = Repository::new()?;
        let patches = [patch("Why.", TEST, "one", "two"), patch("Why.", TEST, "two", "three")];
        assert_eq!(repository.patched(&patches)?, "three\n");
        assert_eq!(repository.patched(&[])?, "one\n");
        assert_eq!(repository.git(&["status", "--porcelain"])?, "");
        Ok(())
    }

    #[test]
    fn bad_patch_fails_with_its_name() -> Result<()> {
        let repository = Repository::new()?;
        let deletion = format!("Why.\n{DIFF}a/{TEST} b/{TEST}\ndeleted file mode 100644\n")
            + &format!("--- a/{TEST}\n+++ /dev/null\n@@ -1 +0,0 @@\n-one\n");
        for (text, cause) in [
            (patch("Why.", TEST, "other", "two"), "does not apply"),
            (patch("Why.", "tests/test_b.py", "one", "two"), "does not apply"),
            (patch("", TEST, "one", "two"), "no reason"),
            ("Why.\n".to_owned(), "no diff"),
            (patch("Why.", "main.rs", "one", "two"), "may only edit"),
            (deletion, "may only edit"),
        ] {
            let error = format!("{:#}", repository.patched(&[text]).expect_err(cause));
            assert!(error.contains("0.patch") && error.contains(cause), "{error}");
        }
        Ok(())
    }
}
