//! Frames: several messages from one peer to another.
//!
//! A frame is `version u8, cluster 16 bytes, credit u32`, then per message `length u32, kind u8, id u64,
//! body`. Numbers are little-endian, bodies are postcard. Lengths are checked before memory is allocated for
//! them. The context of a trace may follow the body of a request. A moment may come last: the deadline of a write, or the
//! uptime in a reading of a clock. A node that does not know these additions ignores them.
//!
//! Invariant: decoding is total: any bytes give a frame or a typed error.

use bytes::{Buf, Bytes};
use slipring_model::{ClusterId, ErrorKind, Moment, TraceContext, Versions, limits};
use thiserror::Error;

use crate::{Message, Reply, Request};

/// The newest protocol version that this build supports.
pub const PROTOCOL_VERSION: u8 = PROTOCOL_VERSIONS.newest;
/// The protocol versions that this build supports: its own, and that of the previous release.
pub const PROTOCOL_VERSIONS: Versions = Versions { oldest: 14, newest: 15 };

const REQUEST: u8 = 0;
const REPLY: u8 = 1;
/// The mark after a `Reply::Failed` that stands for a `Reply::NoService`.
const NO_SERVICE: u8 = 1;
const HEADER_BYTES: usize = 21;
const MESSAGE_HEADER_BYTES: usize = 9;

/// Several messages from one peer to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The number of further messages that the receiver of this frame may send.
    pub credit: u32,
    /// The messages, in the order in which they were sent.
    pub messages: Vec<Message>,
    /// The ids of requests of unknown kinds. The receiver must refuse them.
    pub unknown: Vec<u64>,
}

/// The bytes are not a frame.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum DecodeError {
    /// The frame does not have the agreed version, or the greeting has an unknown format.
    #[error(
        "the peer speaks version {theirs} of the protocol where {expected} was expected: upgrade the older of the two"
    )]
    Version {
        /// The received version.
        theirs: u8,
        /// The expected version.
        expected: u8,
    },
    /// The bytes end too early, or a length does not fit.
    #[error("the frame is malformed")]
    Malformed,
    /// The frame exceeds a limit.
    #[error("the frame is too large, or holds more than {} messages", limits::FRAME_MESSAGES_MAX)]
    TooLarge,
}

impl Frame {
    /// A frame with messages alone.
    #[must_use]
    pub fn new(cluster: ClusterId, credit: u32, messages: Vec<Message>) -> Self {
        Self { cluster, credit, messages, unknown: Vec::new() }
    }

    /// The bytes of this frame in the newest version.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.encode_as(PROTOCOL_VERSION)
    }

    /// Encodes this frame in the version that two nodes have agreed on. All versions so far share one format.
    #[must_use]
    pub fn encode_as(&self, version: u8) -> Bytes {
        let mut out =
            Vec::with_capacity(HEADER_BYTES + self.messages.iter().map(Message::weight).sum::<usize>());
        out.push(version);
        out.extend_from_slice(&self.cluster.0);
        out.extend_from_slice(&self.credit.to_le_bytes());
        for message in &self.messages {
            let start = out.len();
            out.extend_from_slice(&[0; 4]);
            encode_message(&mut out, message);
            let length = (out.len() - start - 4) as u32;
            if let Some(slot) = out.get_mut(start..start + 4) {
                slot.copy_from_slice(&length.to_le_bytes());
            }
        }
        out.into()
    }

    /// Reads a frame of the newest version.
    ///
    /// # Errors
    /// [`DecodeError`] for bytes that [`Frame::encode`] does not write.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        Self::decode_as(PROTOCOL_VERSION, bytes)
    }

    /// Reads a frame of the version that two nodes have agreed on.
    ///
    /// # Errors
    /// [`DecodeError`] for bytes that [`Frame::encode_as`] does not write.
    pub fn decode_as(version: u8, mut bytes: Bytes) -> Result<Self, DecodeError> {
        if bytes.len() > limits::CELL_FRAME_BYTES_MAX {
            return Err(DecodeError::TooLarge);
        }
        match bytes.first() {
            Some(theirs) if *theirs == version => {}
            Some(theirs) => return Err(DecodeError::Version { theirs: *theirs, expected: version }),
            None => return Err(DecodeError::Malformed),
        }
        if bytes.len() < HEADER_BYTES {
            return Err(DecodeError::Malformed);
        }
        bytes.advance(1);
        let cluster = ClusterId::from_slice(&bytes.split_to(16)).ok_or(DecodeError::Malformed)?;
        let credit = bytes.get_u32_le();
        let mut frame = Self::new(cluster, credit, Vec::new());
        let mut bytes = bytes.as_ref();
        while !bytes.is_empty() {
            if frame.messages.len() + frame.unknown.len() >= limits::FRAME_MESSAGES_MAX {
                return Err(DecodeError::TooLarge);
            }
            frame.take_message(&mut bytes)?;
        }
        Ok(frame)
    }

    fn take_message(&mut self, bytes: &mut &[u8]) -> Result<(), DecodeError> {
        let length = bytes.try_get_u32_le().map_err(|_| DecodeError::Malformed)? as usize;
        if length < MESSAGE_HEADER_BYTES {
            return Err(DecodeError::Malformed);
        }
        let mut body = bytes.split_off(..length).ok_or(DecodeError::Malformed)?;
        let kind = body.get_u8();
        let id = body.get_u64_le();
        match kind {
            REQUEST => match postcard::take_from_bytes::<Request>(body) {
                Ok((mut request, rest)) => {
                    let (trace, deadline) = additions(rest);
                    deadline.into_iter().for_each(|at| request.set_deadline(at));
                    self.messages.push(Message::Request { id, request, trace });
                }
                Err(_) => self.unknown.push(id),
            },
            REPLY => {
                // An unreadable reply is dropped: its request runs into its deadline.
                let reply = match postcard::take_from_bytes::<Reply>(body) {
                    Ok((Reply::Failed { message, .. }, [NO_SERVICE])) => Reply::NoService { message },
                    Ok((Reply::Clock { wall_us, .. }, rest)) => {
                        Reply::Clock { wall_us, uptime: additions(rest).1 }
                    }
                    Ok((reply, _)) => reply,
                    Err(_) => return Ok(()),
                };
                self.messages.push(Message::Reply { id, reply });
            }
            _ => return Err(DecodeError::Malformed),
        }
        Ok(())
    }
}

impl Message {
    /// The approximate size of this message in a frame, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        let body = match self {
            Self::Request { request, .. } => request.weight(),
            Self::Reply { reply, .. } => reply.weight(),
        };
        body + 48
    }
}

/// The trace and the moment after a body. Their lengths tell them apart.
fn additions(bytes: &[u8]) -> (Option<TraceContext>, Option<Moment>) {
    match (TraceContext::from_bytes(bytes), bytes.split_last_chunk()) {
        (None, Some((rest, moment))) => {
            let trace = TraceContext::from_bytes(rest);
            (trace, (rest.is_empty() || trace.is_some()).then(|| Moment(u64::from_le_bytes(*moment))))
        }
        (trace, _) => (trace, None),
    }
}

fn encode_message(out: &mut Vec<u8>, message: &Message) {
    let (kind, id) = match message {
        Message::Request { id, .. } => (REQUEST, *id),
        Message::Reply { id, .. } => (REPLY, *id),
    };
    out.push(kind);
    out.extend_from_slice(&id.to_le_bytes());
    let encoded = match message {
        Message::Request { request, trace, .. } => postcard::to_extend(request, out).map(|()| {
            out.extend(trace.iter().flat_map(|trace| trace.to_bytes()));
            out.extend(request.deadline().iter().flat_map(|deadline| deadline.0.to_le_bytes()));
        }),
        Message::Reply { reply: reply @ Reply::Clock { uptime: Some(uptime), .. }, .. } => {
            postcard::to_extend(&(reply, uptime.0.to_le_bytes()), out)
        }
        Message::Reply { reply: Reply::NoService { message }, .. } => {
            let failed = Reply::Failed { kind: ErrorKind::Unavailable, message: message.clone() };
            postcard::to_extend(&(failed, NO_SERVICE), out)
        }
        Message::Reply { reply, .. } => postcard::to_extend(reply, out),
    };
    encoded.expect("messages are plain data");
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use slipring_model::{BucketId, ErrorKind, Position};

    use super::*;
    use crate::{Digest, Digests, Execute, Keys, Store};

    fn bytes() -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from)
    }

    fn request() -> impl Strategy<Value = Request> {
        let bucket = BucketId(7);
        prop_oneof![
            (any::<u64>(), bytes(), bytes()).prop_map(move |(epoch, key, cell)| Request::Store(Store {
                bucket,
                epoch,
                key,
                cell
            })),
            (any::<u64>(), bytes(), bytes()).prop_map(move |(epoch, key, cell)| Request::Overwrite(Store {
                bucket,
                epoch,
                key,
                cell
            })),
            (any::<u64>(), bytes(), proptest::collection::vec(bytes(), 0..3)).prop_map(
                move |(epoch, key, more)| Request::Digest(Digest {
                    bucket,
                    epoch,
                    key,
                    more: slipring_service::Scope { names: more.clone(), whole: more }
                })
            ),
            (any::<u8>(), bytes(), bytes()).prop_map(move |(acks, key, request)| Request::Execute(Execute {
                bucket,
                epoch: 1,
                read_acks: acks,
                write_acks: 0,
                deadline_ms: 9,
                key,
                request,
                is_transaction: acks % 2 == 0,
                deadline: (acks % 3 == 0).then(|| Moment(u64::from(acks) << 40)),
            })),
            proptest::collection::vec((bytes(), any::<u64>()), 0..4).prop_map(move |entries| {
                Request::Digests(Digests { bucket, from: Position(1), to: Position(u64::MAX), entries })
            }),
            bytes().prop_map(Request::Layout),
            Just(Request::Status),
        ]
    }

    fn reply() -> impl Strategy<Value = Reply> {
        prop_oneof![
            Just(Reply::Stored),
            proptest::option::of(bytes()).prop_map(Reply::Cell),
            bytes().prop_map(|cell| Reply::Overtaken { cell }),
            proptest::option::of(any::<u64>()).prop_map(Reply::Digest),
            proptest::collection::vec(bytes(), 0..4)
                .prop_map(|keys| Reply::Keys(Keys { keys, next: Some(Position(3)) })),
            ".*".prop_map(|message| Reply::Failed { kind: ErrorKind::Overloaded, message }),
        ]
    }

    proptest! {
        #[test]
        fn frames_survive_their_encoding(
            credit in any::<u32>(),
            messages in proptest::collection::vec((any::<u64>(), request(), reply(), any::<Option<(u128, u64)>>()), 0..5),
        ) {
            let messages = messages.into_iter().flat_map(|(id, request, reply, trace)| {
                let trace = trace.map(|(trace, span)| TraceContext { trace, span });
                [Message::Request { id, request, trace }, Message::Reply { id, reply }]
            }).collect();
            let frame = Frame::new(ClusterId([3; 16]), credit, messages);
            prop_assert_eq!(Frame::decode(frame.encode()), Ok(frame));
        }

        #[test]
        fn any_bytes_are_decoded_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..300), cut in 0..300_usize) {
            let _ = Frame::decode(Bytes::from(bytes.clone()));
            let mut versioned = vec![PROTOCOL_VERSION];
            versioned.extend_from_slice(&bytes);
            let _ = Frame::decode(Bytes::from(versioned.clone()));
            let whole = Frame::new(ClusterId::default(), 1, vec![Message::request(1, Request::Layout(bytes.into()))]).encode();
            if cut < whole.len() && cut != HEADER_BYTES {
                prop_assert_eq!(Frame::decode(whole.slice(..cut)), Err(DecodeError::Malformed));
            }
        }
    }

    #[test]
    fn unknown_request_is_set_aside_and_the_others_are_read() {
        let good = Message::request(2, Request::Status);
        let mut bytes = Frame::new(ClusterId::default(), 0, Vec::new()).encode().to_vec();
        bytes.extend_from_slice(&10_u32.to_le_bytes());
        bytes.push(REQUEST);
        bytes.extend_from_slice(&1_u64.to_le_bytes());
        bytes.push(0x7f);
        bytes.extend_from_slice(
            &Frame::new(ClusterId::default(), 0, vec![good.clone()]).encode()[HEADER_BYTES..],
        );
        let frame = Frame::decode(bytes.into()).expect("a frame");
        assert_eq!((frame.unknown, frame.messages), (vec![1], vec![good]));
    }

    #[test]
    fn frame_may_exceed_the_usual_size_for_a_large_cell() {
        let cell = vec![0; limits::FRAME_BYTES_MAX].into();
        let frame = Frame::new(
            ClusterId::default(),
            0,
            vec![Message::Reply { id: 1, reply: Reply::Cell(Some(cell)) }],
        );
        assert!(Frame::decode(frame.encode()).is_ok_and(|decoded| decoded == frame));
    }

    #[test]
    fn error_names_the_other_version() {
        let (theirs, expected) = (99, PROTOCOL_VERSION);
        assert_eq!(
            Frame::decode(Bytes::from_static(&[99, 10])),
            Err(DecodeError::Version { theirs, expected })
        );
        let older = Frame::new(ClusterId::default(), 0, Vec::new()).encode_as(8);
        assert!(Frame::decode_as(8, older.clone()).is_ok());
        assert_eq!(
            Frame::decode_as(theirs, older),
            Err(DecodeError::Version { theirs: 8, expected: theirs })
        );
    }

    #[test]
    fn missing_service_is_a_plain_refusal_without_its_mark() {
        let message = || "no service".to_owned();
        let reply = Message::Reply { id: 7, reply: Reply::NoService { message: message() } };
        let frame = Frame::new(ClusterId([1; 16]), 0, vec![reply]);
        let bytes = frame.encode();
        assert_eq!(Frame::decode(bytes.clone()), Ok(frame));
        let body = &bytes[HEADER_BYTES + 4 + MESSAGE_HEADER_BYTES..];
        let failed = Reply::Failed { kind: ErrorKind::Unavailable, message: message() };
        assert_eq!(postcard::from_bytes(body), Ok(failed));
    }
}
