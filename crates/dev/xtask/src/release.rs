//! The current tree against a release: a rolling upgrade from it, and its own end-to-end tests on the new binary.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use xtask::shell::{root, run_in, run_with};
use xtask::tally::Tally;

use crate::e2e::{self, Pytest};
use crate::git;
use crate::subjects::{self, Modules};

/// A released version.
pub(crate) struct Release {
    pub(crate) number: &'static str,
    /// A clone may lack the tags, so the tests find a release by its commit.
    pub(crate) commit: &'static str,
}

pub(crate) const LAST_RELEASE: Release = Release { number: "0.1.2", commit: "b09eb68f" };

/// The tests of the last release that expect a result which has been corrected since.
const CORRECTED: &str = "tests/offered/corrected.txt";
/// The folder of the pytest plugin that skips those tests.
const PLUGINS: &str = "tests/e2e/plugins";
/// No run can install the program of this test. `tests/e2e/memtier.py` runs it on request.
const WITHOUT_MEMTIER: &str = "--deselect=tests/e2e/test_programs.py::test_memtier_benchmark_finishes";
/// The folders in `target` that the tests of a release share with this checkout.
const SHARED: [&str; 4] = ["clients", "dashboard", "e2e-logs", "tools"];

/// Runs the tests that need the binary of a release beside the current one.
pub(crate) fn upgrade(revision: &str, binary: &Path) -> Result<Tally> {
    let before = build(revision)?;
    let variables = [("SLIPRING_BINARY_BEFORE", &*before.to_string_lossy())];
    e2e::run_with(
        binary,
        &["tests/e2e/upgrading.py", "tests/e2e/upgrading_regions.py"].map(str::to_owned),
        &variables,
    )
}

/// Runs the end-to-end tests of the last release on `binary`. `arguments` go to pytest.
pub(crate) fn end_to_end(binary: &Path, arguments: &[String], flaky: &mut Vec<String>) -> Result<Tally> {
    let checkout = unpack(LAST_RELEASE.commit)?;
    let list = std::fs::read_to_string(root().join(CORRECTED)).context(CORRECTED)?;
    let corrected = corrected(&list, &subjects::modules(&checkout)?).context(CORRECTED)?;
    share_tools(&checkout)?;
    let plugins = root().join(PLUGINS);
    let variables = [
        ("PYTHONPATH", &*plugins.to_string_lossy()),
        ("PYTEST_ADDOPTS", WITHOUT_MEMTIER),
        ("PYTEST_PLUGINS", "corrected"),
        ("CORRECTED_TESTS", &serde_json::to_string(&corrected)?),
    ];
    Pytest { checkout: &checkout, binary, variables: &variables }.run_with_retry(arguments, flaky)
}

/// The last release's end-to-end files of a subject.
pub(crate) fn files(subject: &str) -> Result<Vec<String>> {
    Ok(subjects::files(subject, &subjects::modules(&unpack(LAST_RELEASE.commit)?)?))
}

/// Builds a commit with its own settings, and returns its binary. A later run finds the build.
pub(crate) fn build(revision: &str) -> Result<PathBuf> {
    let folder = unpack(revision)?;
    // Cargo would add the flags of this checkout to those of the release.
    let flags = [("CARGO_ENCODED_RUSTFLAGS", "--cfg\x1ftokio_unstable")];
    let line = ["build", "--locked", "--release", "--package=slipring", "--target-dir=target"];
    run_in(&folder, "cargo", &line, &flags)?;
    Ok(folder.join("target/release/slipring"))
}

/// Writes the files of a commit into `target/releases`, and returns their folder.
fn unpack(revision: &str) -> Result<PathBuf> {
    let commit = git::commit(revision)?;
    let folder = root().join("target/releases").join(&commit);
    let archive = folder.with_extension("tar");
    std::fs::create_dir_all(&folder)?;
    run_with("git", &["archive", &format!("--output={}", archive.display()), &commit], &[])?;
    run_in(&folder, "tar", &["-xf", &archive.to_string_lossy()], &[])?;
    Ok(folder)
}

fn share_tools(checkout: &Path) -> Result<()> {
    std::fs::create_dir_all(checkout.join("target"))?;
    for name in SHARED {
        std::fs::create_dir_all(root().join("target").join(name))?;
        let link = checkout.join("target").join(name);
        if !link.is_symlink() {
            std::os::unix::fs::symlink(Path::new("../../..").join(name), link)?;
        }
    }
    Ok(())
}

/// Parses lines of the form `file.py::test  # reason` into the reason for each test.
fn corrected<'l>(list: &'l str, modules: &Modules) -> Result<BTreeMap<&'l str, &'l str>> {
    let mut reasons = BTreeMap::new();
    for line in list.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let malformed = || format!("`{line}` must have the form `file.py::test  # reason`");
        let (name, reason) = line.split_once(" # ").with_context(malformed)?;
        let name = name.trim_end();
        let (module, test) = name.split_once(".py::").with_context(malformed)?;
        // Only pytest knows the cases of a test, so the plugin checks those.
        let test = test.split('[').next().unwrap_or(test);
        let is_defined = modules.get(module).is_some_and(|source| source.contains(&format!("def {test}(")));
        ensure!(
            is_defined && test.starts_with("test_"),
            "release {} has no test {name}",
            LAST_RELEASE.number
        );
        reasons.insert(name, reason);
    }
    Ok(reasons)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrected_entry_needs_an_existing_test_and_a_reason() {
        let modules = Modules::from([("test_a".to_owned(), "def test_one(node):\ndef helper():".to_owned())]);
        let reasons =
            corrected("# A comment.\n\ntest_a.py::test_one  # why\n", &modules).expect("it is valid");
        assert_eq!(reasons, BTreeMap::from([("test_a.py::test_one", "why")]));
        assert!(corrected("test_a.py::test_one[a b]  # why", &modules).is_ok());
        for line in [
            "test_a.py::test_one",
            "test_a.py::test_one  # ",
            "test_a.py::test_on  # why",
            "test_a.py::helper  # why",
            "test_b.py::test_one  # why",
            "test_a.py  # why",
        ] {
            assert!(corrected(line, &modules).is_err(), "{line}");
        }
    }
}
