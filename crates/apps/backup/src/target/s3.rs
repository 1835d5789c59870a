//! S3 as a target. The access key and the endpoint come from the usual variables of AWS, and from no other source.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode, Uri};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use slipring_discovery::http::{Limits, send_over};
use slipring_security::{system_authorities, trusting};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use super::Store;

/// The attempts of one request. The rest between two doubles, from this one on.
const ATTEMPTS: u32 = 6;
const FIRST_REST: Duration = Duration::from_millis(200);
/// A signature is valid for this time, which also covers clocks that differ.
const SIGNED_FOR: Duration = Duration::from_secs(3_600);
/// The longest page of a list, or text of an error.
const XML_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// The most files of one list.
const LISTED_MAX: usize = 2_000_000;

pub(super) struct S3 {
    bucket: Bucket,
    /// Empty, or with a `/` at its end.
    prefix: String,
    credentials: Credentials,
    tls: Option<TlsConnector>,
    patience: Duration,
    runtime: Runtime,
}

impl S3 {
    /// `place` is the name of a bucket, and perhaps a path in it.
    pub(super) fn at(place: &str, patience: Duration) -> Result<Self, String> {
        let (name, prefix) =
            place.split_once('/').map_or((place, String::new()), |(name, path)| (name, format!("{path}/")));
        let (Some(id), Some(secret)) =
            (variable(&["AWS_ACCESS_KEY_ID"]), variable(&["AWS_SECRET_ACCESS_KEY"]))
        else {
            return Err("needs the variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".to_owned());
        };
        let credentials = match variable(&["AWS_SESSION_TOKEN"]) {
            Some(token) => Credentials::new_with_token(id, secret, token),
            None => Credentials::new(id, secret),
        };
        let region =
            variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or_else(|| "us-east-1".to_owned());
        let endpoint = variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]);
        // The certificate of AWS covers no name of a bucket with a dot.
        let style =
            if endpoint.is_some() || name.contains('.') { UrlStyle::Path } else { UrlStyle::VirtualHost };
        let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
        let invalid = || {
            format!(
                "needs the name of a bucket, and an endpoint with http:// or https:// instead of {endpoint}"
            )
        };
        let url = endpoint.parse().ok().filter(|_| !name.is_empty()).ok_or_else(invalid)?;
        let bucket = Bucket::new(url, style, name.to_owned(), region).map_err(|_| invalid())?;
        let authorities = variable(&["AWS_CA_BUNDLE"]).map_or_else(system_authorities, PathBuf::from);
        let tls = (bucket.base_url().scheme() == "https").then(|| trusting(&authorities, None)).transpose();
        let tls = tls.map_err(|error| format!("needs authorities to trust, as in AWS_CA_BUNDLE: {error}"))?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| error.to_string())?;
        Ok(Self {
            bucket,
            prefix,
            credentials,
            tls: tls.map(|config| Arc::new(config).into()),
            patience,
            runtime,
        })
    }

    /// Repeats a request while the server is busy or silent. Returns `None` if the object is missing.
    fn send<'a, A: S3Action<'a>>(
        &self,
        action: &A,
        body: &[u8],
        bytes_max: u64,
    ) -> Result<Option<Bytes>, String> {
        let mut cause = String::new();
        for attempt in 0..ATTEMPTS {
            std::thread::sleep(FIRST_REST * (1 << attempt) / 2 * attempt.min(1));
            let url = action.sign(SIGNED_FOR);
            match self.runtime.block_on(self.attempt(
                (A::METHOD.to_str(), url.as_str()),
                body,
                bytes_max.max(XML_BYTES_MAX),
            )) {
                Ok(response) if response.status().is_success() => return Ok(Some(response.into_body())),
                Ok(response) if field(&response, "Code") == "NoSuchKey" => return Ok(None),
                Ok(response) if may_pass(&response) => cause = describe(&response),
                Ok(response) => return Err(describe(&response)),
                // The handshake of TLS has failed, as with a wrong certificate. That does not pass.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(error.to_string()),
                Err(error) => cause = error.to_string(),
            }
        }
        Err(format!("{cause}, in the last of {ATTEMPTS} attempts"))
    }

    /// No error has the URL, because that has the signature.
    async fn attempt(
        &self,
        (method, url): (&str, &str),
        body: &[u8],
        bytes_max: u64,
    ) -> io::Result<Response<Bytes>> {
        let url: Uri = url.parse().map_err(|_| io::Error::other("the address is invalid"))?;
        let (host, authority) = (
            url.host().unwrap_or_default().trim_matches(['[', ']']),
            url.authority().map_or("", |at| at.as_str()),
        );
        let request =
            Request::builder().method(method).uri(url.path_and_query().map_or("/", |path| path.as_str()));
        let request = request.body(body.to_vec()).map_err(io::Error::other)?;
        let limits =
            Limits { connect: self.patience, response: self.patience, response_bytes: bytes_max as usize };
        let port = url.port_u16().unwrap_or(if self.tls.is_some() { 443 } else { 80 });
        let exchange = async {
            let stream = TcpStream::connect((host, port)).await?;
            let Some(tls) = &self.tls else {
                return send_over(stream, authority, request, &limits)
                    .await
                    .map_err(|error| io::Error::other(error.to_string()));
            };
            let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
            let stream = tls.connect(name, stream).await?;
            send_over(stream, authority, request, &limits)
                .await
                .map_err(|error| io::Error::other(error.to_string()))
        };
        let late = |_| Err(io::Error::other(format!("it did not respond within {:?}", self.patience)));
        timeout(self.patience, exchange)
            .await
            .unwrap_or_else(late)
            .map_err(|cause| io::Error::new(cause.kind(), format!("S3 at {authority}: {cause}")))
    }
}

impl Store for S3 {
    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), String> {
        let key = self.prefix.clone() + name;
        let answer = self.send(&self.bucket.put_object(Some(&self.credentials), &key), bytes, 0)?;
        answer.map(drop).ok_or_else(|| "S3 answers NoSuchKey".to_owned())
    }

    fn get(&self, name: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, String> {
        let key = self.prefix.clone() + name;
        Ok(self.send(&self.bucket.get_object(Some(&self.credentials), &key), &[], bytes_max)?.map(Vec::from))
    }

    fn list(&self, folder: &str) -> Result<BTreeMap<String, u64>, String> {
        let (prefix, mut files) = (format!("{}{folder}/", self.prefix), BTreeMap::new());
        let (mut action, mut token) = (self.bucket.list_objects_v2(Some(&self.credentials)), None);
        action.with_prefix(&prefix);
        // A page may be empty, so the pages have a limit too.
        for _ in 0..LISTED_MAX / 10 {
            let text = self.send(&action, &[], 0)?.unwrap_or_default();
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&text));
            let page = page.map_err(|error| format!("S3 has sent no valid list ({error})"))?;
            let within =
                page.contents.iter().filter_map(|file| Some((file.key.strip_prefix(&prefix)?, file.size?)));
            files.extend(within.map(|(name, size)| (name.to_owned(), size)));
            match page.next_continuation_token {
                None => return Ok(files),
                Some(next) if token.as_ref() == Some(&next) || files.len() > LISTED_MAX => break,
                Some(next) => action.with_continuation_token(token.insert(next).clone()),
            }
        }
        Err("the list of S3 does not end".to_owned())
    }

    fn delete(&self, name: &str) -> Result<(), String> {
        let key = self.prefix.clone() + name;
        self.send(&self.bucket.delete_object(Some(&self.credentials), &key), &[], 0).map(drop)
    }
}

fn variable(names: &[&str]) -> Option<String> {
    names
        .iter()
        .filter_map(|name| std::env::var(name).ok())
        .map(|text| text.trim().to_owned())
        .find(|text| !text.is_empty())
}

/// Whether a later attempt may succeed.
fn may_pass(response: &Response<Bytes>) -> bool {
    let status = response.status();
    let is_lasting = [StatusCode::NOT_IMPLEMENTED, StatusCode::INSUFFICIENT_STORAGE].contains(&status);
    status.is_server_error() && !is_lasting
        || status == StatusCode::TOO_MANY_REQUESTS
        || field(response, "Code") == "RequestTimeout"
}

fn describe(response: &Response<Bytes>) -> String {
    let parts =
        [format!("S3 answers {}", response.status()), field(response, "Code"), field(response, "Message")];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(": ")
}

/// The beginning of a field of an error.
fn field(response: &Response<Bytes>, name: &str) -> String {
    let text = String::from_utf8_lossy(response.body());
    let rest = text.split_once(&format!("<{name}>")).map_or("", |(_, rest)| rest);
    rest.chars().take_while(|letter| *letter != '<').take(300).collect()
}
