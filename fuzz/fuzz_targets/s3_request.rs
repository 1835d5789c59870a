//! No bytes break the parsers of the S3 port, no signature is valid without its secret, and the data in a body does not depend on the
//! steps in which it arrives.
#![no_main]

mod seeds;

/// The parsers are private, and their crate needs a whole node. So this target compiles only their files.
#[path = "../../crates/apps/s3/src"]
#[allow(dead_code, reason = "the port also uses these files to write responses")]
mod parsers {
    pub(crate) mod chunks;
    pub(crate) mod error;
    pub(crate) mod operation;
    pub(crate) mod range;
    pub(crate) mod signature;
    pub(crate) mod target;
    pub(crate) mod text;
    pub(crate) mod xml;
}

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use parsers::{chunks, error, operation, range, signature, target, text, xml};

const NOW_S: u64 = 1_369_353_600;
const SEEDS: [&str; 8] = [
    "PUT /b/k%20?uploadId=1&partNumber=2\nx-amz-date:20130524T000000Z\nauthorization:AWS4-HMAC-SHA256 Credential=K/20130524/r/s3/aws4_request, \
     SignedHeaders=host;x-amz-date, Signature=00",
    "GET /b/k?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=K%2F20130524%2Fr%2Fs3%2Faws4_request&X-Amz-Date=20130524T000000Z&\
     X-Amz-Expires=9&X-Amz-SignedHeaders=host&X-Amz-Signature=00",
    "GET /b?AWSAccessKeyId=K&Expires=2000000000&Signature=AA%3D%3D&x-amz-meta-a=b&uploads",
    "DELETE /b/k\ndate:Fri, 24 May 2013 00:00:00 GMT\nauthorization:AWS K:AA==",
    "2\r\nab\r\n1;chunk-signature=00\r\nc\r\n0\r\nx-amz-checksum-crc32:AAAAAA==\r\nx-amz-trailer-signature:00\r\n\r\n",
    "3\r\nabc\r\n0\r\nx-amz-checksum-crc32:AAAAAA==\r\n\r\n",
    "<?xml version=\"1.0\"?><Delete xmlns=\"x\"><Object><Key>a&amp;&#x20;<![CDATA[b]]></Key></Object><Quiet/></Delete>",
    "bytes=10-20",
];

fuzz_target!(init: seeds::plant(SEEDS), |bytes: &[u8]| {
    assert_eq!(decode(bytes, 1).ok(), decode(bytes, usize::MAX).ok());
    let _ = xml::Element::read(bytes, "Delete");
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    for range in range::of_read(text, 100).ok().flatten().into_iter().chain(range::of_copy(text, 100)) {
        assert!(range.start < range.end && range.end <= 100);
    }
    assert_ne!(is_signed(text), Some(true));
});

fn decode(bytes: &[u8], step: usize) -> error::Result<(Vec<u8>, Option<chunks::Trailer>)> {
    let (mut decoder, mut data) = (chunks::Decoder::new(None), Vec::new());
    for mut input in bytes.chunks(step).map(Bytes::copy_from_slice) {
        while let Some(piece) = decoder.next(&mut input)? {
            data.extend(piece);
        }
    }
    Ok((data, decoder.finish()?))
}

/// Reads a line with a method and a URL, and then lines with headers.
fn is_signed(text: &str) -> Option<bool> {
    let mut lines = text.lines();
    let (method, url) = lines.next()?.split_once(' ')?;
    let request = http::Request::builder().method(method).uri(url);
    let headers = lines.filter_map(|line| line.split_once(':')).take(100);
    let (mut head, ()) = headers
        .fold(request, |request, (name, value)| request.header(name, value))
        .body(())
        .ok()?
        .into_parts();
    let target = target::Target::read(head.uri.path(), head.uri.query().unwrap_or_default()).ok()?;
    let _ = operation::Operation::of(&head.method, &target, &head.headers);
    let signature = signature::Signature::read(&head, &target, NOW_S).ok()??;
    Some(signature.check("secret", &mut head, &target).is_some())
}
