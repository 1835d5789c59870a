//! Assumes a role at the Security Token Service of AWS, with a web identity or with another access key.

use std::time::SystemTime;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac;
use http::request::Builder;
use http::{Request, Uri, header};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rusty_s3::Credentials;

use super::access_key::AccessKey;
use super::client::Client;
use super::settings::Settings;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";

#[derive(Default)]
pub(super) struct Role<'r> {
    pub(super) arn: &'r str,
    pub(super) session_name: Option<&'r str>,
    pub(super) external_id: Option<&'r str>,
    pub(super) duration_seconds: Option<&'r str>,
}

/// The identity that may assume a role.
pub(super) enum Identity {
    WebToken(String),
    Key(AccessKey),
}

pub(super) fn assume(
    client: &Client,
    settings: &Settings,
    role: &Role,
    identity: &Identity,
) -> Result<AccessKey, String> {
    let (action, proof) = match identity {
        Identity::WebToken(token) => {
            ("AssumeRoleWithWebIdentity", ("WebIdentityToken", Some(token.as_str())))
        }
        Identity::Key(_) => ("AssumeRole", ("ExternalId", role.external_id)),
    };
    let mut form = format!("Action={action}&Version=2011-06-15");
    for (name, value) in [
        ("RoleArn", Some(role.arn)),
        ("RoleSessionName", role.session_name.or(Some("slipring-backup"))),
        ("DurationSeconds", role.duration_seconds),
        proof,
    ] {
        if let Some(value) = value {
            form += &format!("&{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC));
        }
    }
    let endpoint = settings.endpoint("sts");
    let url: Uri = endpoint.parse().map_err(|_| format!("the STS endpoint {endpoint} is no URL"))?;
    let mut request = Request::post(&url).header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
    if let Identity::Key(key) = identity {
        request = signed(request, &url, &form, &key.credentials, &settings.region());
    }
    let answer = client
        .text("STS", request, &form)
        .map_err(|cause| format!("cannot assume the role {}: {cause}", role.arn))?;
    AccessKey::from_xml("STS", &answer)
}

/// Adds a Signature Version 4. The S3 library signs only for the service `s3`.
fn signed(mut request: Builder, url: &Uri, form: &str, credentials: &Credentials, region: &str) -> Builder {
    let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string().replace(['-', ':'], "");
    let day = time.split('T').next().unwrap_or_default();
    let scope = format!("{day}/{region}/sts/aws4_request");

    let mut headers = vec![("host", url.authority().map_or("", |host| host.as_str())), ("x-amz-date", &time)];
    headers.extend(credentials.token().map(|token| ("x-amz-security-token", token)));
    let names = headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
    let mut lines = String::new();
    for (name, value) in headers {
        lines += &format!("{name}:{value}\n");
        request = request.header(name, value);
    }

    let hash = |text: &str| hex::encode(digest(&SHA256, text.as_bytes()).as_ref());
    let mac = |key: Vec<u8>, text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
    };
    let canonical = format!("POST\n{}\n\n{lines}\n{names}\n{}", url.path(), hash(form));
    let key = scope.split('/').fold(format!("AWS4{}", credentials.secret()).into_bytes(), mac);
    let signature = hex::encode(mac(key, &format!("{ALGORITHM}\n{time}\n{scope}\n{}", hash(&canonical))));
    let id = credentials.key();
    request.header(
        header::AUTHORIZATION,
        format!("{ALGORITHM} Credential={id}/{scope}, SignedHeaders={names}, Signature={signature}"),
    )
}
