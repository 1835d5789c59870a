//! The state of the checkout, as git sees it. Nothing here changes the checkout or its index.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use tempfile::TempDir;
use xtask::shell::{output, root};

/// The content of a checkout at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Snapshot {
    /// The hash of all files that git does not ignore, committed or not.
    pub(crate) tree: String,
    /// The commit, with `+changes` if the files differ from it.
    pub(crate) label: String,
}

/// A temporary index, in which git builds a tree apart from the checkout's own index.
struct Index {
    checkout: PathBuf,
    folder: TempDir,
}

impl Index {
    /// An index with the files of a revision.
    fn of(checkout: &Path, revision: &str) -> Result<Self> {
        let index = Self { checkout: checkout.to_owned(), folder: tempfile::tempdir()? };
        index.git(&["read-tree", revision])?;
        Ok(index)
    }

    /// Runs git on this index, and returns its output.
    fn git(&self, arguments: &[&str]) -> Result<String> {
        let file = format!("GIT_INDEX_FILE={}", self.folder.path().join("index").display());
        let checkout = self.checkout.to_string_lossy();
        let line = [&[file.as_str(), "git", "-C", &checkout], arguments].concat();
        Ok(output("env", &line)?.trim().to_owned())
    }
}

/// Hashes the files of a checkout.
pub(crate) fn snapshot(checkout: &Path) -> Result<Snapshot> {
    let index = Index::of(checkout, "HEAD")?;
    index.git(&["add", "--all"])?;
    let tree = index.git(&["write-tree"])?;
    let mut label = index.git(&["rev-parse", "--short=8", "HEAD"])?;
    if tree != index.git(&["rev-parse", "HEAD^{tree}"])? {
        label.push_str("+changes");
    }
    Ok(Snapshot { tree, label })
}

/// The full hash of a revision.
pub(crate) fn commit(revision: &str) -> Result<String> {
    let commit =
        output("git", &["rev-parse", "--verify", &format!("{revision}^{{commit}}")]).with_context(|| {
            format!("{revision} is no commit of this clone; a shallow clone lacks older commits")
        })?;
    Ok(commit.trim().to_owned())
}

/// The files that differ from a revision, including new and deleted files. A renamed file appears under both names.
pub(crate) fn changed_files(revision: &str) -> Result<Vec<String>> {
    let mut files = output("git", &["diff", "-z", "--name-only", "--no-renames", &commit(revision)?, "--"])?;
    files += &output("git", &["ls-files", "-z", "--others", "--exclude-standard"])?;
    Ok(files.split_terminator('\0').map(str::to_owned).collect())
}

/// All files that git does not ignore, as paths from the root.
pub(crate) fn files() -> Result<Vec<String>> {
    let files = output("git", &["ls-files", "-z", "--cached", "--others", "--exclude-standard"])?;
    Ok(files.split_terminator('\0').filter(|file| root().join(file).exists()).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uncommitted_files_do_not_count_as_the_commit() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let path = folder.path().to_string_lossy();
        let settings = ["-C", &path, "-c", "user.name=test", "-c", "user.email=test@localhost"];
        let git = |arguments: &[&str]| output("git", &[&settings, arguments].concat());
        git(&["init"])?;
        git(&["commit", "--allow-empty", "--no-gpg-sign", "--no-verify", "--message=empty"])?;
        let clean = snapshot(folder.path())?;

        std::fs::write(folder.path().join("new"), "one")?;
        let changed = snapshot(folder.path())?;
        assert_ne!(changed.tree, clean.tree);
        assert_eq!(changed.label, format!("{}+changes", clean.label));
        assert_eq!(git(&["ls-files"])?, "", "the index stays as it was");

        std::fs::write(folder.path().join("new"), "two")?;
        assert_ne!(snapshot(folder.path())?.tree, changed.tree);
        Ok(())
    }
}
