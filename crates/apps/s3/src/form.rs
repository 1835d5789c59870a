//! Uploads from HTML forms (`PostObject`).
//!
//! The fields before the file contain the login, so the port reads them first, within a small limit.
//!
//! Invariant: only fields that the policy has seen describe the object. The headers of the request and of the file's part, and
//! the fields after the file, have no effect.

use std::ops::RangeInclusive;

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use slipring_blobs::{Attributes, Writer};

use crate::call::Call;
use crate::error::{Code, Error, Result};
use crate::form_data::{Event, Fields, Parser, malformed};
use crate::operation::check_headers;
use crate::payload::{Claims, Digester, Digests};
use crate::request_body::RequestBody;
use crate::response::{Response, quoted};
use crate::tags::{self, OBJECT_TAGS_MAX};
use crate::target::check_key;
use crate::text::{escape_parameter, header};
use crate::xml::Document;
use crate::{form_policy, metadata};

/// The most bytes of all fields but the file. Each field counts with `FIELD_BYTES` more, which limits their number.
const FIELDS_BYTES_MAX: usize = 64 * 1024;
const FIELD_BYTES: usize = 256;
const FILE: &str = "file";
const FILENAME: &str = "${filename}";

/// A form that has been read up to the first byte of its file.
pub(crate) struct Form {
    pub(crate) fields: Fields,
    parser: Parser,
    fields_bytes: usize,
}

impl Form {
    pub(crate) async fn begin(headers: &HeaderMap, body: &mut RequestBody) -> Result<Self> {
        let parser = Parser::new(header(headers, "content-type").unwrap_or_default())?;
        let mut form = Self { fields: Fields::new(), parser, fields_bytes: 0 };
        let mut received = Vec::<(String, Vec<u8>)>::new();
        let path = loop {
            let event = form.next(body).await?;
            form.count(&event)?;
            match event {
                Event::Field { name, filename } if name == FILE => break filename,
                Event::Field { name, .. } => received.push((name, Vec::new())),
                Event::Data(data) => {
                    if let Some((_, value)) = received.last_mut() {
                        value.extend_from_slice(&data);
                    }
                }
                Event::End => return Err(not_one_file()),
            }
        };
        // Some clients send the whole path of the file.
        let filename = path.rsplit(['/', '\\']).next().unwrap_or_default();
        for (name, value) in received {
            let value = String::from_utf8(value)
                .map_err(|_| malformed(&format!("the field {name:.80} is not UTF-8")))?;
            if filename.is_empty() && value.contains(FILENAME) {
                return Err(Code::InvalidArgument
                    .because("the form uses ${filename}, and its file has no name; choose a file"));
            }
            form.charge(value.matches(FILENAME).count() * filename.len())?;
            if form.fields.contains_key(&name) {
                return Err(Code::InvalidArgument.because(format!("the form repeats the field {name:.80}")));
            }
            form.fields.insert(name, value.replace(FILENAME, filename));
        }
        Ok(form)
    }

    /// Stores the file. The caller has checked the signature of the policy.
    pub(crate) async fn upload(mut self, mut call: Call<'_>) -> Result<Response> {
        let missing = || Code::InvalidArgument.because("the form needs the field key before its file");
        call.target.key = self.field("key").ok_or_else(missing)?.to_owned();
        check_key(&call.target.key)?;
        // The policy must see the bucket that gets the object.
        let named = self.fields.insert("bucket".to_owned(), call.target.bucket.clone());
        if named.is_some_and(|named| named != call.target.bucket) {
            return Err(Code::InvalidArgument.because("the field bucket differs from the bucket of the URL"));
        }
        let sizes = match self.fields.get("policy") {
            Some(policy) => form_policy::check(policy, &self.fields, call.access.node.wall_ms() / 1_000)?,
            None => 0..=u64::MAX,
        };
        let headers = self.headers()?;
        let tags = match self.field("tagging") {
            Some(document) => tags::read(document.as_bytes(), OBJECT_TAGS_MAX)?,
            None => tags::in_headers(&headers)?,
        };
        let stored = metadata::with_tags(metadata::read(&headers)?, tags)?;
        let claims = Claims::read(&headers)?;
        let condition = call.condition()?;
        let mut writer = call.bucket()?.writer(call.key())?;
        let digests = self.receive(&mut call, sizes, Digester::new(claims.algorithm), &mut writer).await?;
        claims.check(&digests, None)?;
        call.access.check()?;
        let info = writer.finish(metadata::attributes(stored, &digests), condition).await?;
        Ok(self.success(&call, &info.attributes).with_etag(&info.attributes).with_checksum(&info.attributes))
    }

    /// Writes the file, and reads the form to its end.
    async fn receive(
        &mut self,
        call: &mut Call<'_>,
        sizes: RangeInclusive<u64>,
        mut digester: Digester,
        writer: &mut Writer,
    ) -> Result<Digests> {
        let outside = |code: Code| {
            code.because(format!(
                "the policy allows a file of {} to {} bytes; nothing was changed",
                sizes.start(),
                sizes.end()
            ))
        };
        let mut size = 0;
        let mut event = self.next(call.body).await?;
        while let Event::Data(data) = event {
            size += data.len() as u64;
            if size > *sizes.end() {
                return Err(outside(Code::EntityTooLarge));
            }
            digester.update(&data);
            call.access.check()?;
            writer.write(data).await?;
            event = self.next(call.body).await?;
        }
        if size < *sizes.start() {
            return Err(outside(Code::EntityTooSmall));
        }
        while event != Event::End {
            if matches!(&event, Event::Field { name, .. } if name == FILE) {
                return Err(not_one_file());
            }
            self.count(&event)?;
            event = self.next(call.body).await?;
        }
        Ok(digester.finish())
    }

    /// The fields that `PutObject` would send as headers.
    fn headers(&self) -> Result<HeaderMap> {
        let mut headers = HeaderMap::new();
        for (name, value) in &self.fields {
            let name = if name == "acl" { "x-amz-acl" } else { name };
            if name.starts_with("x-amz-") || name == "content-md5" || metadata::OF_HTTP.contains(&name) {
                let header =
                    HeaderName::try_from(name).ok().zip(HeaderValue::from_bytes(value.as_bytes()).ok());
                let wrong = || {
                    Code::InvalidArgument
                        .because(format!("the field {name:.80} must be valid as an HTTP header"))
                };
                let (name, value) = header.ok_or_else(wrong)?;
                headers.append(name, value);
            }
        }
        check_headers(&headers).map(|()| headers)
    }

    fn success(&self, call: &Call<'_>, attributes: &Attributes) -> Response {
        let target = &call.target;
        let etag = quoted(attributes);
        // As in S3, a redirect that is no URL is ignored.
        let is_url = |url: &&str| {
            (url.starts_with("https://") || url.starts_with("http://")) && !url.contains(char::is_control)
        };
        if let Some(url) = self.field("success_action_redirect").or(self.field("redirect")).filter(is_url) {
            let (url, fragment) = url.split_at(url.find('#').unwrap_or(url.len()));
            let separator = if url.contains('?') { '&' } else { '?' };
            let query = format!(
                "bucket={}&key={}&etag={}",
                target.bucket,
                escape_parameter(&target.key),
                escape_parameter(&etag)
            );
            return Response::new(StatusCode::SEE_OTHER)
                .with("location", format!("{url}{separator}{query}{fragment}"));
        }
        let response = match self.field("success_action_status") {
            Some("200") => Response::ok(),
            Some("201") => {
                let mut document = Document::new("PostResponse");
                document.field("Location", call.url()).field("Bucket", &target.bucket);
                document.field("Key", &target.key).field("ETag", etag);
                Response::new(StatusCode::CREATED).with_document(document)
            }
            _ => Response::new(StatusCode::NO_CONTENT),
        };
        response.with("location", call.url())
    }

    fn field(&self, name: &str) -> Option<&str> {
        self.fields.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    async fn next(&mut self, body: &mut RequestBody) -> Result<Event> {
        loop {
            if let Some(event) = self.parser.next()? {
                return Ok(event);
            }
            self.parser
                .push(body.next().await?.ok_or_else(|| malformed("it ends before its last boundary"))?);
        }
    }

    fn count(&mut self, event: &Event) -> Result<()> {
        self.charge(match event {
            Event::Field { name, .. } => FIELD_BYTES + name.len(),
            Event::Data(data) => data.len(),
            Event::End => 0,
        })
    }

    fn charge(&mut self, bytes: usize) -> Result<()> {
        self.fields_bytes += bytes;
        if self.fields_bytes <= FIELDS_BYTES_MAX {
            return Ok(());
        }
        let message = format!(
            "the fields of a form have at most {FIELDS_BYTES_MAX} bytes, apart from the field named file"
        );
        Err(Code::MaxPostPreDataLengthExceededError.because(message))
    }
}

fn not_one_file() -> Error {
    Code::InvalidArgument.because("the form needs exactly one field named file; nothing was changed")
}
