//! The certificate of the client ports, if it comes from files: follows their changes, and warns of its end.
//!
//! Invariant: a valid certificate is replaced only by a valid one.

use std::time::{Duration, Instant};

use anyhow::bail;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use slipring_security::{TlsFiles, Validity};

use crate::port_tls::PortTls;

const DAY_S: i64 = 24 * 3_600;
/// Warnings begin with the last fifth of a certificate's life, when a tool should have renewed it, and at most so early.
const WARNING_S_MAX: i64 = 14 * DAY_S;
const REMINDER_INTERVAL: Duration = Duration::from_secs(3_600);

/// The certificate in use, and its files.
pub(crate) struct Certificate {
    files: TlsFiles,
    pub(crate) ports: PortTls,
    /// The hashes of the files from which it came.
    hashes: Vec<Option<[u8; 32]>>,
    validity: Validity,
    /// The stage at the last check, and the time of the last line about it.
    reported: (Stage, Instant),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Early,
    Valid,
    Ending,
    Expired,
}

/// The times of the certificate, for Prometheus.
#[derive(Default)]
pub(crate) struct CertificateMetrics {
    from: Gauge,
    until: Gauge,
}

impl Certificate {
    /// Reads the files. An expired certificate is accepted, because the other nodes need this one in any case.
    pub(crate) fn read(files: TlsFiles, is_optional: bool) -> anyhow::Result<Self> {
        let (hashes, content) = (files.hashes(), files.read()?);
        let (ports, validity) = (PortTls::new(&content, is_optional), content.validity);
        Ok(Self { files, ports, hashes, validity, reported: (Stage::Valid, Instant::now()) })
    }

    /// Uses the content of the files, if it has changed.
    pub(crate) fn follow(&mut self, now_s: i64) -> anyhow::Result<()> {
        // The hashes come first. If a file changes during the read, the next call reads it again.
        let hashes = self.files.hashes();
        if hashes == self.hashes {
            return Ok(());
        }
        let content = self.files.read()?;
        if self.validity.contains(now_s) && !content.validity.contains(now_s) {
            bail!("{}: the certificate has expired, or is not valid yet", self.files.certificate.display());
        }
        self.ports.replace(&content);
        (self.hashes, self.validity) = (hashes, content.validity);
        tracing::info!("new connections of clients use the changed certificate");
        Ok(())
    }

    /// Updates the metrics. Logs a certificate that needs attention, at once and then at an interval.
    pub(crate) fn report(&mut self, now_s: i64, metrics: &CertificateMetrics) {
        metrics.from.set(self.validity.from_s);
        metrics.until.set(self.validity.until_s);
        let stage = stage(self.validity, now_s);
        if stage == self.reported.0 && self.reported.1.elapsed() < REMINDER_INTERVAL {
            return;
        }
        self.reported = (stage, Instant::now());
        let (file, hours) = (self.files.certificate.display(), (self.validity.until_s - now_s).abs() / 3_600);
        match stage {
            Stage::Valid => {}
            Stage::Ending => {
                tracing::warn!(%file, hours_left = hours, "the certificate for clients expires soon; renew it")
            }
            Stage::Expired => {
                tracing::error!(%file, hours_ago = hours, "the certificate for clients has expired, so clients refuse it; renew it");
            }
            Stage::Early => {
                tracing::error!(%file, "the certificate for clients is not valid yet, so clients refuse it; check the clock");
            }
        }
    }
}

impl CertificateMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        let help = "The Unix time at which the certificate in tls_cert becomes valid; 0 without that file";
        registry.register("certificate_valid_from_seconds", help, self.from.clone());
        let help = "The Unix time at which the certificate in tls_cert expires; 0 without that file";
        registry.register("certificate_valid_until_seconds", help, self.until.clone());
    }
}

fn stage(Validity { from_s, until_s }: Validity, now_s: i64) -> Stage {
    match until_s - now_s {
        ..0 => Stage::Expired,
        _ if now_s < from_s => Stage::Early,
        left_s if left_s < ((until_s - from_s) / 5).min(WARNING_S_MAX) => Stage::Ending,
        _ => Stage::Valid,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_comes_in_the_last_fifth_or_the_last_two_weeks() {
        use Stage::{Early, Ending, Expired, Valid};
        let at = |life, day| stage(Validity { from_s: 0, until_s: life * DAY_S }, day * DAY_S);
        assert_eq!(
            [-1, 0, 8, 9, 10, 11].map(|day| at(10, day)),
            [Early, Valid, Valid, Ending, Ending, Expired]
        );
        assert_eq!([351, 352].map(|day| at(365, day)), [Valid, Ending]);
    }
}
