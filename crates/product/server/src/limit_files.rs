//! The files with limits for Envoy's rate limit service.

use std::path::PathBuf;

use anyhow::{Context, bail};
use slipring_apps::envoy::Domain;

/// Reads the limits of each domain.
pub(crate) fn read(paths: &[PathBuf]) -> anyhow::Result<Vec<Domain>> {
    let mut domains: Vec<Domain> = Vec::new();
    for path in paths {
        let place = path.display();
        let text =
            std::fs::read_to_string(path).with_context(|| format!("cannot read the limits in {place}"))?;
        let domain: Domain = serde_norway::from_str(&text).with_context(|| {
            format!("the limits in {place} are invalid; docs/limiter.md describes the format")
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
    fn files_of_envoy_are_read() {
        let file = |text: &str| {
            let mut file = tempfile::NamedTempFile::new().expect("a file");
            file.write_all(text.as_bytes()).expect("written");
            file
        };
        let read = |files: &[&tempfile::NamedTempFile]| {
            let paths: Vec<PathBuf> = files.iter().map(|file| file.path().to_owned()).collect();
            read(&paths).map(|domains| domains.len()).map_err(|error| format!("{error:#}"))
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
            read(&[&bad])
                .is_err_and(|error| error.contains("second, minute") && error.contains("limiter.md"))
        );
    }
}
