//! The files with limits for Envoy's rate limit service. The node reads them again when they change.
//!
//! Invariant: the node works with the last content in which all files were valid.

mod yaml;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use slipring_apps::envoy::{Domain, Domains};
use slipring_node::Node;
use slipring_security::read_small_text;

/// The most bytes of one file.
const FILE_BYTES_MAX: usize = 1024 * 1024;
/// The time between two looks at the files.
const INTERVAL: Duration = Duration::from_millis(500);

/// The text of a file, or the reason why it cannot be read.
type Content = Result<String, String>;

/// The files of a node, and the limits in use.
pub(crate) struct LimitFiles {
    pub(crate) domains: Domains,
    paths: Vec<PathBuf>,
    /// Whether each path was a regular file at the start. A pipe can be read only once.
    are_files: Vec<bool>,
    /// The contents at the last look.
    contents: Vec<Content>,
    /// Whether `contents` have changed since they were last parsed.
    has_changed: bool,
}

/// Reads the limits of each domain.
pub(crate) fn read(paths: &[PathBuf]) -> anyhow::Result<LimitFiles> {
    let contents: Vec<Content> = paths.iter().map(|path| content(path)).collect();
    let (domains, are_files) =
        (parse(paths, &contents)?.into(), paths.iter().map(|path| path.is_file()).collect());
    Ok(LimitFiles { domains, paths: paths.to_vec(), are_files, contents, has_changed: false })
}

impl LimitFiles {
    /// Applies each change of the files, until the node stops.
    pub(crate) async fn watch(mut self, node: Node) {
        let reloads: Counter =
            node.metric("limit_files_reloads", "Changes of the files with limits that were applied");
        let is_broken: Gauge = node.metric(
            "limit_files_broken",
            "Whether a file with limits is invalid, so that earlier limits apply",
        );
        while !self.paths.is_empty() {
            tokio::time::sleep(INTERVAL).await;
            let Ok((files, change)) = tokio::task::spawn_blocking(move || {
                let change = self.look();
                (self, change)
            })
            .await
            else {
                return tracing::error!(
                    "the files with limits are not read again; restart the node after a change"
                );
            };
            self = files;
            let Some(change) = change else { continue };
            is_broken.set(change.is_err().into());
            match change {
                Ok(domains) => {
                    self.domains.replace(domains);
                    reloads.inc();
                    tracing::info!("the node works with the changed limits");
                }
                Err(error) => {
                    tracing::error!(reason = ?format!("{error:#}"), "the node keeps its earlier limits")
                }
            }
        }
    }

    /// Reads the files. Returns a change once two looks agree, because an editor may still be writing at the first one.
    fn look(&mut self) -> Option<anyhow::Result<Vec<Domain>>> {
        let mut is_steady = true;
        let files = self.paths.iter().zip(&mut self.contents).zip(&self.are_files);
        for ((path, before), _) in files.filter(|(_, is_file)| **is_file) {
            let now = content(path);
            is_steady &= now == *before;
            *before = now;
        }
        let had_changed = std::mem::replace(&mut self.has_changed, !is_steady);
        (had_changed && is_steady).then(|| parse(&self.paths, &self.contents))
    }
}

fn content(path: &Path) -> Content {
    let text = read_small_text(path, FILE_BYTES_MAX);
    text.map_err(|error| format!("cannot read the limits in {}: {error}", path.display()))
}

fn parse(paths: &[PathBuf], contents: &[Content]) -> anyhow::Result<Vec<Domain>> {
    let mut domains: Vec<Domain> = Vec::new();
    for (path, content) in paths.iter().zip(contents) {
        let (place, text) = (path.display(), content.as_ref().map_err(|reason| anyhow!("{reason}"))?);
        let domain = yaml::read(text).and_then(|value| Ok(serde_path_to_error::deserialize(value)?));
        let domain: Domain = domain.with_context(|| {
            format!("the limits in {place} are invalid; docs/reference/envoy.md describes the format")
        })?;
        if domains.iter().any(|known| known.name() == domain.name()) {
            bail!(
                "{place} has the domain \"{}\", as another file does; put all its limits into one file",
                domain.name()
            );
        }
        domains.push(domain);
    }
    Ok(domains)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn change_counts_once_and_only_when_it_is_steady() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let write = |text: &str| std::fs::write(file.path(), text).expect("written");
        write("domain: a");
        let mut files = read(&[file.path().to_owned()]).expect("valid");
        let mut look = || files.look().map(|change| change.ok().map(|domains| domains[0].name().to_owned()));
        assert_eq!(look(), None);
        write("domain: b");
        assert_eq!(look(), None, "the file may be half written");
        write("domain: bc");
        assert_eq!([look(), look(), look()], [None, Some(Some("bc".to_owned())), None]);
        write(&format!("domain: d\n#{}", "x".repeat(FILE_BYTES_MAX)));
        assert_eq!([look(), look(), look()], [None, Some(None), None]);
    }

    #[test]
    fn files_of_envoy_are_read() {
        let file = |text: &str| {
            let mut file = tempfile::NamedTempFile::new().expect("a file");
            file.write_all(text.as_bytes()).expect("written");
            file
        };
        let read = |files: &[&tempfile::NamedTempFile]| {
            let paths: Vec<PathBuf> = files.iter().map(|file| file.path().to_owned()).collect();
            read(&paths).map(|files| files.contents.len()).map_err(|error| format!("{error:#}"))
        };
        let good = file(
            "domain: web\ndescriptors:\n  - key: remote_address\n    rate_limit:\n      unit: second\n      requests_per_unit: 10\n",
        );
        assert_eq!((read(&[]), read(&[&good])), (Ok(0), Ok(1)));
        assert!(read(&[&good, &good]).is_err_and(|error| error.contains("the domain \"web\"")));
        let bad = file(
            "domain: web\ndescriptors:\n  - key: a\n    rate_limit: {unit: eon, requests_per_unit: 1}\n",
        );
        assert!(
            read(&[&bad]).is_err_and(|error| error.contains("second, minute") && error.contains("envoy.md"))
        );
    }
}
