//! S3 as a target. The credentials and the endpoint come from the usual variables and files of AWS.

mod access_key;
mod choice;
mod client;
mod credentials;
mod metadata;
mod process;
mod profiles;
mod proxy;
mod settings;
mod sts;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::request::Builder;
use http::{Request, StatusCode};
use md5::{Digest, Md5};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};

use super::Store;
use access_key::AccessKey;
use choice::Choice;
use client::{Client, describe, error_code};
use settings::Settings;

/// A signature is valid for this time, which covers the retries, and clocks that differ.
const SIGNED_FOR: Duration = Duration::from_secs(3_600);
/// The most files of one list.
const LISTED_MAX: usize = 2_000_000;

pub(super) struct S3 {
    bucket: Bucket,
    /// Empty, or with a `/` at its end.
    prefix: String,
    key: Mutex<AccessKey>,
    choice: Choice,
    client: Client,
}

impl S3 {
    /// `place` is the name of a bucket, and perhaps a path in it.
    pub(super) fn at(place: &str, patience: Duration) -> Result<Self, String> {
        let (name, prefix) =
            place.split_once('/').map_or((place, String::new()), |(name, path)| (name, format!("{path}/")));
        let unusable = |cause| format!("cannot be used: {cause}");
        let settings = Settings::load().map_err(unusable)?;
        // The certificate of AWS covers no name of a bucket with a dot.
        let needs_path = settings.custom_endpoint("s3").is_some() || name.contains('.');
        let style = if needs_path { UrlStyle::Path } else { UrlStyle::VirtualHost };
        let endpoint = settings.endpoint("s3");
        let invalid = || {
            format!(
                "needs the name of a bucket, and an endpoint with http:// or https:// instead of {endpoint}"
            )
        };
        let url = endpoint.parse().ok().filter(|_| !name.is_empty()).ok_or_else(invalid)?;
        let bucket = Bucket::new(url, style, name.to_owned(), settings.region()).map_err(|_| invalid())?;
        let client = Client::new(settings.authorities(), patience).map_err(unusable)?;
        let choice = Choice::of(&settings);
        let key = credentials::find(&client).map_err(unusable)?;
        Ok(Self { bucket, prefix, key: Mutex::new(key), choice, client })
    }

    /// Renews the key first if it is stale. Other requests wait for that renewal, and need none of their own.
    fn credentials(&self, is_stale: impl FnOnce(&AccessKey) -> bool) -> Result<Credentials, String> {
        let mut key = self.key.lock().expect("no holder of the lock panics");
        if is_stale(&key) {
            *key = credentials::find(&self.client)?;
        }
        Ok(key.credentials.clone())
    }

    /// Sends the request that `sign` makes. Returns `None` if the object is missing.
    fn send(
        &self,
        sign: &dyn Fn(&Credentials) -> Builder,
        body: &[u8],
        bytes_max: u64,
    ) -> Result<Option<Bytes>, String> {
        let used = self.credentials(AccessKey::expires_soon)?;
        let mut response = self.client.send("S3", sign(&used), body, bytes_max)?;
        // The key may have been rotated, or this machine's clock may be behind.
        if response.status() == StatusCode::FORBIDDEN || error_code(&response) == Some("ExpiredToken") {
            let renewed = self.credentials(|key| key.credentials == used)?;
            if renewed != used {
                response = self.client.send("S3", sign(&renewed), body, bytes_max)?;
            }
        }
        match error_code(&response) {
            _ if response.status().is_success() => Ok(Some(response.into_body())),
            Some("NoSuchKey") => Ok(None),
            // A wrong region gets 301 or 400, and a wrong identity 403.
            _ if matches!(response.status().as_u16(), 301 | 400 | 401 | 403) => {
                Err(format!("{}; {}", describe("S3", &response), self.choice.sentence()))
            }
            _ => Err(describe("S3", &response)),
        }
    }
}

impl Store for S3 {
    fn notice(&self) -> Option<String> {
        self.choice.is_contested().then(|| self.choice.sentence())
    }

    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), String> {
        let object = self.prefix.clone() + name;
        // Object Lock needs a checksum, and MD5 is the one that older servers know too.
        let checksum = BASE64_STANDARD.encode(Md5::digest(bytes));
        let sign = |credentials: &Credentials| {
            let mut action = self.bucket.put_object(Some(credentials), &object);
            action.headers_mut().insert("content-md5", checksum.as_str());
            signed(&action).header("content-md5", &checksum).header("content-length", bytes.len())
        };
        self.send(&sign, bytes, 0)?.map(drop).ok_or_else(|| "S3 answers NoSuchKey".to_owned())
    }

    fn get(&self, name: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, String> {
        let object = self.prefix.clone() + name;
        let sign = |credentials: &Credentials| signed(&self.bucket.get_object(Some(credentials), &object));
        Ok(self.send(&sign, &[], bytes_max)?.map(Vec::from))
    }

    fn list(&self, folder: &str) -> Result<BTreeMap<String, u64>, String> {
        let prefix = format!("{}{folder}/", self.prefix);
        let mut files = BTreeMap::new();
        let mut token: Option<String> = None;
        // A page may be empty, so the pages have a limit too.
        for _ in 0..LISTED_MAX / 10 {
            let sign = |credentials: &Credentials| {
                let mut action = self.bucket.list_objects_v2(Some(credentials));
                action.with_prefix(&prefix);
                if let Some(token) = &token {
                    action.with_continuation_token(token);
                }
                signed(&action)
            };
            let text = self.send(&sign, &[], 0)?.unwrap_or_default();
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&text));
            let page = page.map_err(|error| format!("S3 has sent no valid list ({error})"))?;
            let within =
                page.contents.iter().filter_map(|file| Some((file.key.strip_prefix(&prefix)?, file.size?)));
            files.extend(within.map(|(name, size)| (name.to_owned(), size)));
            match page.next_continuation_token {
                None => return Ok(files),
                next if next == token || files.len() > LISTED_MAX => break,
                next => token = next,
            }
        }
        Err("the list of S3 does not end".to_owned())
    }

    fn delete(&self, name: &str) -> Result<(), String> {
        let object = self.prefix.clone() + name;
        self.send(&|credentials| signed(&self.bucket.delete_object(Some(credentials), &object)), &[], 0)
            .map(drop)
    }
}

fn signed<'a, A: S3Action<'a>>(action: &A) -> Builder {
    Request::builder().method(A::METHOD.to_str()).uri(action.sign(SIGNED_FOR).as_str())
}

/// Reads a text as each source of credentials does.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn parse_credentials(text: &str) {
    let _ = profiles::Profiles::default().add(text);
    for parse in [AccessKey::from_json, AccessKey::from_xml] {
        drop(parse("the input", text).map(|key| key.expires_soon()));
    }
}
