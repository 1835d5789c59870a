//! The data in the body of a request, checked against all that the client has said about it.
//!
//! Invariant: only `finish` gives the digests of the data, and only if its length, hashes and signatures are right.

use aws_lc_rs::digest::{Context, SHA256};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::HeaderMap;
use md5::{Digest, Md5};

use crate::checksum::{Algorithm, Checksum, Hasher};
use crate::chunks::{Decoder, Trailer};
use crate::error::{Code, Error, Result};
use crate::request_body::RequestBody;
use crate::signature::{CONTENT_SHA256, ChunkSigner};
use crate::text::{header, number};

pub(crate) const AWS_CHUNKED: &str = "aws-chunked";
const DECODED_LENGTH: &str = "x-amz-decoded-content-length";

/// The size and the hashes of some data.
#[derive(Debug)]
pub(crate) struct Digests {
    pub(crate) size: u64,
    pub(crate) md5: [u8; 16],
    pub(crate) checksum: Option<Checksum>,
}

/// [`Digests`] while they are computed.
pub(crate) struct Digester {
    size: u64,
    md5: Md5,
    hasher: Option<Hasher>,
}

/// The statements of a client about its data.
pub(crate) struct Claims {
    pub(crate) size: Option<u64>,
    pub(crate) algorithm: Option<Algorithm>,
    /// The checksum in a header. If it is in a trailer, it arrives later.
    checksum: Option<Checksum>,
    has_trailer: bool,
    md5: Option<Vec<u8>>,
    /// The hash of the body as it is sent.
    sha256: Option<Vec<u8>>,
    framing: Framing,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Framing {
    Plain,
    Chunks,
    SignedChunks,
}

pub(crate) struct Payload<'b> {
    body: &'b mut RequestBody,
    claims: Claims,
    /// The bytes that have arrived and are not decoded.
    input: Bytes,
    decoder: Option<Decoder>,
    sha256: Option<Context>,
    digester: Digester,
}

impl Digester {
    pub(crate) fn new(algorithm: Option<Algorithm>) -> Self {
        Self { size: 0, md5: Md5::new(), hasher: algorithm.map(Hasher::new) }
    }

    pub(crate) fn update(&mut self, data: &[u8]) {
        self.size += data.len() as u64;
        self.md5.update(data);
        if let Some(hasher) = &mut self.hasher {
            hasher.update(data);
        }
    }

    pub(crate) fn finish(self) -> Digests {
        Digests {
            size: self.size,
            md5: self.md5.finalize().into(),
            checksum: self.hasher.map(Hasher::finish),
        }
    }
}

impl Claims {
    pub(crate) fn read(headers: &HeaderMap) -> Result<Self> {
        let (framing, sha256) = framing(headers)?;
        let length = if framing == Framing::Plain { "content-length" } else { DECODED_LENGTH };
        let size = header(headers, length).map(|text| {
            number(text).ok_or_else(|| Code::InvalidArgument.because(format!("{length} must be a number")))
        });
        let md5 = header(headers, "content-md5").map(|text| {
            let bytes = STANDARD.decode(text).ok().filter(|bytes| bytes.len() == 16);
            bytes.ok_or_else(|| Code::InvalidDigest.because("Content-MD5 must be 16 bytes in base64"))
        });
        let checksum =
            Checksum::find(headers)?.map(|(algorithm, text)| Checksum::read(algorithm, text)).transpose()?;
        let trailer = header(headers, "x-amz-trailer").map(Algorithm::of_header).transpose()?;
        if trailer.is_some() && (checksum.is_some() || framing == Framing::Plain) {
            return Err(Code::InvalidRequest
                .because("x-amz-trailer needs a body in aws-chunked, and no other checksum"));
        }
        Ok(Self {
            size: size.transpose()?,
            algorithm: trailer.or(checksum.as_ref().map(|checksum| checksum.algorithm)),
            checksum,
            has_trailer: trailer.is_some(),
            md5: md5.transpose()?,
            sha256,
            framing,
        })
    }

    pub(crate) fn check(self, digests: &Digests, trailer: Option<Trailer>) -> Result<()> {
        if let Some(size) = self.size.filter(|size| *size != digests.size) {
            return Err(other_size(size));
        }
        if self.md5.is_some_and(|md5| md5 != digests.md5) {
            return Err(Code::BadDigest.because("the data differs from its Content-MD5; nothing was changed"));
        }
        let checksum = match (self.algorithm.filter(|_| self.has_trailer), trailer) {
            (None, None) => self.checksum,
            (Some(algorithm), Some((name, text))) if name == algorithm.header() => {
                Some(Checksum::read(algorithm, &text)?)
            }
            _ => {
                return Err(Code::MalformedTrailerError
                    .because("the trailer must be the one that x-amz-trailer names"));
            }
        };
        match checksum.filter(|checksum| Some(checksum) != digests.checksum.as_ref()) {
            Some(wrong) => Err(other_checksum(wrong.algorithm)),
            None => Ok(()),
        }
    }
}

/// The framing of a body, and its hash if the client has sent one.
fn framing(headers: &HeaderMap) -> Result<(Framing, Option<Vec<u8>>)> {
    // A client that does not sign with version 4 announces its chunks only in these headers.
    let is_chunked = header(headers, "content-encoding").is_some_and(|codings| codings.contains(AWS_CHUNKED))
        && (headers.contains_key(DECODED_LENGTH) || headers.contains_key("x-amz-trailer"));
    let announced = if is_chunked { Framing::Chunks } else { Framing::Plain };
    match header(headers, CONTENT_SHA256) {
        None | Some("UNSIGNED-PAYLOAD") => Ok((announced, None)),
        Some("STREAMING-UNSIGNED-PAYLOAD-TRAILER") => Ok((Framing::Chunks, None)),
        Some("STREAMING-AWS4-HMAC-SHA256-PAYLOAD" | "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER") => {
            Ok((Framing::SignedChunks, None))
        }
        Some(text) => match hex::decode(text).ok().filter(|hash| hash.len() == 32) {
            None => Err(Code::InvalidArgument.because(
                "x-amz-content-sha256 must be a hash, UNSIGNED-PAYLOAD, or a form of STREAMING without ECDSA",
            )),
            hash => Ok((announced, hash)),
        },
    }
}

impl<'b> Payload<'b> {
    pub(crate) fn new(
        body: &'b mut RequestBody,
        claims: Claims,
        signer: Option<ChunkSigner>,
    ) -> Result<Self> {
        let unsigned =
            || Code::InvalidRequest.because("signed chunks need a request with Signature Version 4");
        let decoder = match claims.framing {
            Framing::Plain => None,
            Framing::Chunks => Some(Decoder::new(None)),
            Framing::SignedChunks => Some(Decoder::new(Some(signer.ok_or_else(unsigned)?))),
        };
        let (sha256, digester) =
            (claims.sha256.is_some().then(|| Context::new(&SHA256)), Digester::new(claims.algorithm));
        Ok(Self { body, claims, input: Bytes::new(), decoder, sha256, digester })
    }

    /// The next data, which is not checked yet. `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>> {
        loop {
            let data = match &mut self.decoder {
                Some(decoder) => decoder.next(&mut self.input)?,
                None => Some(std::mem::take(&mut self.input)).filter(|data| !data.is_empty()),
            };
            if let Some(data) = data {
                self.digester.update(&data);
                return match self.claims.size.filter(|size| *size < self.digester.size) {
                    Some(size) => Err(other_size(size)),
                    None => Ok(Some(data)),
                };
            }
            let Some(input) = self.body.next().await? else { return Ok(None) };
            if let Some(sha256) = &mut self.sha256 {
                sha256.update(&input);
            }
            self.input = input;
        }
    }

    /// Checks the data, after `next` has reported its end.
    pub(crate) fn finish(self) -> Result<Digests> {
        let trailer = self.decoder.map(Decoder::finish).transpose()?.flatten();
        if self.sha256.is_some_and(|sha256| Some(sha256.finish().as_ref()) != self.claims.sha256.as_deref()) {
            let message = "the body differs from its x-amz-content-sha256; nothing was changed";
            return Err(Code::XAmzContentSHA256Mismatch.because(message));
        }
        let digests = self.digester.finish();
        self.claims.check(&digests, trailer).map(|()| digests)
    }
}

fn other_size(size: u64) -> Error {
    Code::IncompleteBody
        .because(format!("the data does not have the announced {size} bytes; nothing was changed"))
}

pub(crate) fn other_checksum(algorithm: Algorithm) -> Error {
    Code::BadDigest
        .because(format!("the data differs from its {} checksum; nothing was changed", algorithm.name()))
}
