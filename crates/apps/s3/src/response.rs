//! The parts that many responses have.

use axum::body::Body;
use http::{HeaderName, HeaderValue, StatusCode};
use slipring_blobs::Attributes;

use crate::checksum::{COMPOSITE, FULL_OBJECT, TYPE};
use crate::error::Error;
use crate::metadata;
use crate::xml::Document;

/// The region of all buckets. The port accepts signatures for any region.
pub(crate) const REGION: &str = "us-east-1";
/// The owner of all buckets and objects.
pub(crate) const OWNER: &str = "slipring";

/// A response while it is made.
pub(crate) struct Response(pub(crate) http::Response<Body>);

impl Response {
    pub(crate) fn new(status: StatusCode) -> Self {
        let mut response = http::Response::new(Body::empty());
        *response.status_mut() = status;
        Self(response)
    }

    pub(crate) fn ok() -> Self {
        Self::new(StatusCode::OK)
    }

    pub(crate) fn of_error(error: &Error, request_id: &str) -> Self {
        Self::new(error.code.status()).with_document(Document::of_error(error, request_id))
    }

    /// Keeps an uploaded page from running scripts with the origin of the port, where they could read other buckets.
    pub(crate) fn sandboxed(self) -> Self {
        // A cache would add the header to its copy, whatever its type.
        if self.0.status() == StatusCode::NOT_MODIFIED {
            return self;
        }
        // Some browsers show no PDF in a sandbox. Their viewers give a document no access to the origin.
        if self.0.headers().get("content-type").is_some_and(|kind| kind == "application/pdf") {
            return self.with("x-content-type-options", "nosniff");
        }
        self.with("content-security-policy", "sandbox")
    }

    /// Sets a header, unless HTTP cannot carry it. Other ports may have stored such a one.
    pub(crate) fn with(mut self, name: &str, value: impl AsRef<str>) -> Self {
        if let (Ok(name), Ok(value)) =
            (HeaderName::try_from(name), HeaderValue::from_bytes(value.as_ref().as_bytes()))
        {
            self.0.headers_mut().insert(name, value);
        }
        self
    }

    pub(crate) fn with_all(
        self,
        headers: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
    ) -> Self {
        headers.into_iter().fold(self, |response, (name, value)| response.with(name.as_ref(), value))
    }

    pub(crate) fn with_etag(self, attributes: &Attributes) -> Self {
        self.with("etag", quoted(attributes))
    }

    pub(crate) fn with_checksum(self, attributes: &Attributes) -> Self {
        match metadata::checksum(attributes) {
            Some((algorithm, text)) => self.with(&algorithm.header(), text).with(TYPE, checksum_type(text)),
            None => self,
        }
    }

    pub(crate) fn with_body(mut self, body: Body) -> Self {
        *self.0.body_mut() = body;
        self
    }

    pub(crate) fn with_document(self, document: Document) -> Self {
        self.with("content-type", "application/xml").with_body(document.end().into())
    }
}

impl From<Document> for Response {
    fn from(document: Document) -> Self {
        Self::ok().with_document(document)
    }
}

/// Adds the ETag and the checksum of an object or a part.
pub(crate) fn add_digests(document: &mut Document, attributes: &Attributes) {
    document.field("ETag", quoted(attributes));
    if let Some((algorithm, text)) = metadata::checksum(attributes) {
        document.field(&algorithm.element(), text);
    }
}

/// Adds an element that names the owner. Buckets have none, so it is the same for all.
pub(crate) fn add_owner(document: &mut Document, name: &str) {
    document.group(name, |owner| {
        owner.field("ID", OWNER).field("DisplayName", OWNER);
    });
}

pub(crate) fn quoted(attributes: &Attributes) -> String {
    format!("\"{}\"", attributes.etag)
}

/// The checksum of checksums ends with the number of its parts.
pub(crate) fn checksum_type(text: &str) -> &'static str {
    if text.contains('-') { COMPOSITE } else { FULL_OBJECT }
}
