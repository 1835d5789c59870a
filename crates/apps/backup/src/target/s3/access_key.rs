//! An access key, its expiry, and the documents in which it arrives.

use std::time::{Duration, SystemTime};

use rusty_s3::Credentials;
use serde_json::Value;

use super::client::element;

/// A temporary key is renewed this long before it expires, which leaves time for the retries of a request.
const RENEWAL_MARGIN: Duration = Duration::from_secs(300);

pub(super) struct AccessKey {
    pub(super) credentials: Credentials,
    expires_at: Option<SystemTime>,
}

impl AccessKey {
    pub(super) fn new(id: &str, secret: &str, token: Option<&str>) -> Self {
        let credentials = match token {
            Some(token) => Credentials::new_with_token(id, secret, token),
            None => Credentials::new(id, secret),
        };
        Self { credentials, expires_at: None }
    }

    /// Reads the answer of a process or of a metadata service.
    pub(super) fn from_json(source: &str, text: &str) -> Result<Self, String> {
        let json: Value =
            serde_json::from_str(text).map_err(|_| format!("the answer of {source} is not JSON"))?;
        Self::from_fields(source, &|name| json.get(name)?.as_str())
    }

    pub(super) fn from_xml(source: &str, text: &str) -> Result<Self, String> {
        Self::from_fields(source, &|name| element(text, name))
    }

    pub(super) fn expires_soon(&self) -> bool {
        self.expires_at.is_some_and(|at| at < SystemTime::now() + RENEWAL_MARGIN)
    }

    fn from_fields<'t>(source: &str, field: &dyn Fn(&str) -> Option<&'t str>) -> Result<Self, String> {
        let required = |name| field(name).ok_or_else(|| format!("the answer of {source} lacks {name}"));
        let token = field("SessionToken").or_else(|| field("Token"));
        let mut key = Self::new(required("AccessKeyId")?, required("SecretAccessKey")?, token);
        // With a time in another form, the key is renewed when S3 rejects it.
        key.expires_at =
            field("Expiration").and_then(|time| humantime::parse_rfc3339(&time.replace("+00:00", "Z")).ok());
        Ok(key)
    }
}
