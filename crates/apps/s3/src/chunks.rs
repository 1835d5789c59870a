//! Decodes a body in the encoding `aws-chunked`: chunks with their sizes and perhaps signatures, and then trailers.
//!
//! The data of a chunk leaves the decoder before its signature is checked, so no chunk is kept in memory.
//!
//! Invariant: `finish` succeeds only if every byte was in a whole chunk, and every required signature is right.

use aws_lc_rs::digest::{Context, SHA256, digest};
use bytes::Bytes;

use crate::error::{Code, Error, Result};
use crate::signature::ChunkSigner;

/// The longest line with a size or a trailer.
const LINE_BYTES_MAX: usize = 256;
/// The most lines after the last chunk. Some clients send empty lines between the trailers.
const TRAILER_LINES_MAX: usize = 8;
const TRAILER_SIGNATURE: &str = "x-amz-trailer-signature";

/// The name and the value of a trailer.
pub(crate) type Trailer = (String, String);

pub(crate) struct Decoder {
    state: State,
    /// The begin of an unfinished line.
    line: Vec<u8>,
    signer: Option<ChunkSigner>,
    /// The signature of the current chunk, and the hash of its data so far.
    signed: Option<(String, Context)>,
    trailer: Option<Trailer>,
    is_trailer_signed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Size,
    Data { left: u64 },
    DataEnd,
    Trailers { lines: usize },
}

impl Decoder {
    /// With a signer, each chunk and the trailer need a signature.
    pub(crate) fn new(signer: Option<ChunkSigner>) -> Self {
        Self {
            state: State::Size,
            line: Vec::new(),
            signer,
            signed: None,
            trailer: None,
            is_trailer_signed: false,
        }
    }

    /// Takes the next data from `input`, without a copy. `None` if `input` is used up.
    pub(crate) fn next(&mut self, input: &mut Bytes) -> Result<Option<Bytes>> {
        while !input.is_empty() {
            if let State::Data { left } = self.state {
                let data = input.split_to(input.len().min(usize::try_from(left).unwrap_or(usize::MAX)));
                if let Some((_, hash)) = &mut self.signed {
                    hash.update(&data);
                }
                let left = left - data.len() as u64;
                self.state = if left == 0 { State::DataEnd } else { State::Data { left } };
                return Ok(Some(data));
            }
            let end = input.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n');
            let bytes = end.map_or(input.len(), |end| end + 1);
            if self.line.len() + bytes > LINE_BYTES_MAX {
                return Err(broken("a line is too long"));
            }
            self.line.extend_from_slice(&input.split_to(bytes));
            if end.is_some() {
                self.end_line()?;
            }
        }
        Ok(None)
    }

    /// Checks that the body is whole. Returns its trailer.
    pub(crate) fn finish(mut self) -> Result<Option<Trailer>> {
        if !matches!(self.state, State::Trailers { .. }) {
            return Err(broken("it ends before its last chunk"));
        }
        if !self.line.is_empty() {
            self.end_line()?;
        }
        if self.signer.is_some() && self.trailer.is_some() && !self.is_trailer_signed {
            return Err(
                Code::SignatureDoesNotMatch.because("the trailer has no signature; nothing was changed")
            );
        }
        Ok(self.trailer)
    }

    fn end_line(&mut self) -> Result<()> {
        let line = std::mem::take(&mut self.line);
        let line = std::str::from_utf8(&line).map_err(|_| broken("a line is no text"))?;
        match self.state {
            State::Size => self.begin_chunk(line.strip_suffix("\r\n").unwrap_or(line)),
            State::DataEnd if line == "\r\n" => {
                self.state = State::Size;
                self.check_chunk()
            }
            State::Trailers { lines } if lines < TRAILER_LINES_MAX => {
                self.state = State::Trailers { lines: lines + 1 };
                self.add_trailer(line.trim())
            }
            State::Trailers { .. } => Err(broken("it goes on after its last chunk")),
            State::DataEnd | State::Data { .. } => Err(broken("a chunk differs from its size")),
        }
    }

    fn begin_chunk(&mut self, line: &str) -> Result<()> {
        let (size, extension) = line.split_once(';').unwrap_or((line, ""));
        let size = u64::from_str_radix(size, 16).ok().filter(|_| !size.starts_with('+'));
        let left = size.ok_or_else(|| broken("a chunk has no size"))?;
        if self.signer.is_some() {
            let signature = extension.strip_prefix("chunk-signature=").unwrap_or_default();
            self.signed = Some((signature.to_owned(), Context::new(&SHA256)));
        }
        self.state = if left == 0 { State::Trailers { lines: 0 } } else { State::Data { left } };
        if left == 0 { self.check_chunk() } else { Ok(()) }
    }

    fn check_chunk(&mut self) -> Result<()> {
        match self.signer.as_mut().zip(self.signed.take()) {
            Some((signer, (signature, hash))) => signer.check_chunk(&signature, &hash.finish()),
            None => Ok(()),
        }
    }

    fn add_trailer(&mut self, line: &str) -> Result<()> {
        if line.is_empty() {
            return Ok(());
        }
        let wrong =
            || Code::MalformedTrailerError.because("the body can have one trailer, and then its signature");
        let (name, value) = line.split_once(':').filter(|_| !self.is_trailer_signed).ok_or_else(wrong)?;
        let (name, value) = (name.trim().to_ascii_lowercase(), value.trim());
        if name != TRAILER_SIGNATURE {
            return self.trailer.replace((name, value.to_owned())).map_or(Ok(()), |_| Err(wrong()));
        }
        let lines =
            self.trailer.as_ref().map(|(name, value)| format!("{name}:{value}\n")).unwrap_or_default();
        self.is_trailer_signed = true;
        self.signer.as_mut().ok_or_else(wrong)?.check_trailers(value, &digest(&SHA256, lines.as_bytes()))
    }
}

fn broken(reason: &str) -> Error {
    Code::IncompleteBody.because(format!("the body is not valid aws-chunked: {reason}; nothing was changed"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::signature::tests::chunk_signer;

    const SEED: &str = "106e2a8a18243abcf37539882f36619c00e2dfc72633413f02d3b74544bfeb8e";

    /// The example with a trailer in the S3 API Reference.
    fn example() -> String {
        format!(
            "10000;chunk-signature=b474d8862b1487a5145d686f57f013e54db672cee1c953b3010fb58501ef5aa2\r\n{}\r\n\
             400;chunk-signature=1c1344b170168f8e65b41376b44b20fe354e373826ccbbe2c1d40a8cae51e5c7\r\n{}\r\n\
             0;chunk-signature=2ca2aba2005185cf7159c6277faf83795951dd77a3a99e6e65d5c9f85863f992\r\n\
             x-amz-checksum-crc32c:sOO8/Q==\r\n\
             x-amz-trailer-signature:d81f82fc3505edab99d459891051a732e8730629a2e4a59689829ca17fe2e435\r\n\r\n",
            "a".repeat(65_536),
            "a".repeat(1_024)
        )
    }

    fn decode(body: &str, seed: Option<&str>, step: usize) -> Result<(Vec<u8>, Option<Trailer>)> {
        let (mut decoder, mut data) = (Decoder::new(seed.map(chunk_signer)), Vec::new());
        for mut input in body.as_bytes().chunks(step).map(Bytes::copy_from_slice) {
            while let Some(piece) = decoder.next(&mut input)? {
                data.extend(piece);
            }
        }
        Ok((data, decoder.finish()?))
    }

    #[test]
    fn signed_body_decodes_in_any_steps() {
        let trailer = ("x-amz-checksum-crc32c".to_owned(), "sOO8/Q==".to_owned());
        for step in [1, 7, 4_096, 100_000] {
            assert_eq!(decode(&example(), Some(SEED), step), Ok((vec![b'a'; 66_560], Some(trailer.clone()))));
        }
    }

    #[test]
    fn changed_body_breaks_its_signatures() {
        let unsigned = example().split(TRAILER_SIGNATURE).next().expect("a begin").to_owned();
        let stripped = example().replacen(";chunk-signature=", ";x=", 1);
        for body in
            [example().replacen("aaaa", "aaab", 1), example().replace("sOO8", "AAAA"), unsigned, stripped]
        {
            assert_eq!(
                decode(&body, Some(SEED), 999).map_err(|error| error.code),
                Err(Code::SignatureDoesNotMatch)
            );
        }
    }

    #[test]
    fn broken_framing_is_refused() {
        assert_eq!(decode("2\r\nab\r\n0\r\n\r\n", None, 3), Ok((b"ab".to_vec(), None)));
        let (long, endless) = ("1".repeat(999), format!("0\r\n{}", "\r\n".repeat(99)));
        for body in [
            "",
            "2\r\nab\r\n",
            "2\r\nabc\r\n0\r\n",
            "3\r\nab\r\n0\r\n",
            "+0\r\n",
            "0\r\na:1\r\nb:2\r\n",
            &long,
            &endless,
        ] {
            assert!(decode(body, None, 3).is_err(), "{body:.20}");
        }
    }
}
