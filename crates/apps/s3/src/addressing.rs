//! Whether the host name or the path of a request contains its bucket.
//!
//! A request does not say which style it uses, and the wrong guess reaches another object. So only a configured domain selects
//! the virtual-hosted style, and a host name that could contain a bucket is rejected unless the node knows it.

use std::net::Ipv4Addr;

use http::request::Parts;

use crate::error::{Code, Result};
use crate::target::Target;
use crate::text::header;

/// The host names of an S3 port.
#[derive(Debug)]
pub struct Addressing {
    domains: Vec<String>,
    node_names: Vec<String>,
}

enum Style<'h> {
    Path,
    VirtualHosted { bucket: &'h str },
}

impl Addressing {
    /// The subdomains of `domains` are buckets. `node_names` are the other names of the node. All must be in lower case.
    #[must_use]
    pub fn new(domains: Vec<String>, node_names: Vec<String>) -> Self {
        Self { domains, node_names }
    }

    pub(crate) fn target(&self, head: &Parts) -> Result<Target> {
        let path = head.uri.path();
        let query = head.uri.query().unwrap_or_default();
        let host = host_name(head)?;
        match self.style(&host)? {
            Style::VirtualHosted { bucket } => {
                let key = path.strip_prefix('/').unwrap_or(path);
                let target = Target::read(&format!("/{bucket}/{key}"), query)?;
                Ok(Target { is_virtual_hosted: true, ..target })
            }
            Style::Path => Target::read(path, query),
        }
    }

    fn style<'h>(&self, host: &'h str) -> Result<Style<'h>> {
        let is_among = |names: &[String], name: &str| names.iter().any(|known| known == name);
        let Some((label, parent)) = host.split_once('.') else { return Ok(Style::Path) };
        if host.parse::<Ipv4Addr>().is_ok() || is_among(&self.domains, host) {
            return Ok(Style::Path);
        }
        if is_among(&self.domains, parent) {
            let is_plain = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_');
            if label.is_empty() || !label.chars().all(is_plain) {
                return Err(
                    Code::InvalidBucketName.because("the host name does not begin with the name of a bucket")
                );
            }
            return Ok(Style::VirtualHosted { bucket: label });
        }
        if is_among(&self.node_names, host) {
            return Ok(Style::Path);
        }
        Err(Code::InvalidRequest.because(format!(
            "the host name {host:.253} matches no S3 domain of this node; nothing was changed. If {label:.63} is the bucket, \
             start the node with --s3-domain {parent:.253}. Otherwise start it with --s3-domain {host:.253}"
        )))
    }
}

/// The host of a request in lower case and without its port. For an IPv6 address, it is a fragment without a dot.
fn host_name(head: &Parts) -> Result<String> {
    let name_in = |host: &str| {
        let name = host.split(':').next().unwrap_or_default();
        name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase()
    };
    // A signature covers the header, so the URL must not name another host.
    let name = name_in(header(&head.headers, "host").unwrap_or_default());
    if head.headers.get_all("host").iter().count() > 1
        || head.uri.host().is_some_and(|host| name_in(host) != name)
    {
        return Err(Code::InvalidRequest.because("a request must name exactly one host"));
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(domains: &[&str], host: &str) -> Option<String> {
        let addressing =
            Addressing::new(domains.iter().map(ToString::to_string).collect(), vec!["node.test".to_owned()]);
        let (head, ()) =
            http::Request::get("/a/b").header("host", host).body(()).expect("a request").into_parts();
        let target = addressing.target(&head).ok()?;
        Some(format!("{} {}", target.bucket, target.key))
    }

    #[test]
    fn only_a_domain_puts_the_bucket_into_the_host() {
        let domains = ["s3.test", "eu.s3.test"];
        for host in ["photos.s3.test", "Photos.S3.test.:9000", "photos.eu.s3.test"] {
            assert_eq!(resolve(&domains, host).as_deref(), Some("photos a/b"), "{host}");
        }
        for host in ["s3.test", "eu.s3.test", "node.test", "photos:1", "10.0.0.1:1", "[::ffff:10.0.0.1]:1"] {
            assert_eq!(resolve(&domains, host).as_deref(), Some("a b"), "{host}");
        }
        for host in ["other.example", "x.photos.s3.test", ".s3.test", "a%2fb.s3.test", "xs3.test"] {
            assert_eq!(resolve(&domains, host), None, "{host}");
        }
    }

    #[test]
    fn unknown_host_is_rejected_without_a_domain() {
        for host in ["node.test", "localhost:9000", "10.0.0.1"] {
            assert_eq!(resolve(&[], host).as_deref(), Some("a b"), "{host}");
        }
        for host in ["s3.example", "a.s3.example", "photos.node.test", "a.localhost", "photos.10.0.0.1"] {
            assert_eq!(resolve(&[], host), None, "{host}");
        }
    }
}
