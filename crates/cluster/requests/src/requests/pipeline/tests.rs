//! The formats of forwarded jobs, and of their outcomes.

use slipring_service::{Access, Cells, Context, Service};

use super::*;
use crate::operation::Typed;

/// The first byte of each request and response of a service.
const CODEC_VERSION: u8 = 1;

/// An empty request is a read.
struct Echo;

impl Service for Echo {
    type Request = String;
    type Response = u8;

    const NAME: &'static str = "e";

    fn access(&self, request: &String) -> Access {
        if request.is_empty() { Access::Read } else { Access::BlindWrite }
    }

    fn execute(&self, _: &Context, request: String, _: &mut Cells<'_>) -> u8 {
        request.len() as u8
    }
}

fn pipeline(sizes: &[usize]) -> Box<Pipeline> {
    let mut pipeline = Pipeline::with_capacity(0);
    for size in sizes {
        let operation = Typed::<Echo>::new(&Echo, "k".into(), "x".repeat(*size), None, None);
        pipeline.push(
            Item::Transaction(TransactionItem::single(slipring_model::Position(0), Box::new(operation))),
            Moment(0),
        );
    }
    pipeline
}

fn sent(sizes: &[usize]) -> Box<Pipeline> {
    let mut pipeline = pipeline(sizes);
    pipeline.encode().expect("small requests");
    pipeline
}

fn outcomes(pipeline: &Pipeline, count: usize) -> Vec<Result<Vec<u8>, Error>> {
    let outcome = |request: &Item| {
        let mut bytes = Vec::new();
        request.encode_response(&mut bytes).map(|()| bytes)
    };
    pipeline.requests.iter().take(count).map(outcome).collect()
}

#[test]
fn single_request_travels_without_a_list() {
    let mut pipeline = pipeline(&[1]);
    // The last four bytes are the fingerprint of the request, which must stay the same in all releases.
    let expected = Bytes::from_static(b"\0\0\0\0\x01\0\0\0e\x01\0\0\0k\x07\0\0\0\x01\x01x\x11\xa6\xe8`");
    assert_eq!(pipeline.encode(), Ok((Encoding::Single, expected)));
    assert_eq!(pipeline.attempted(), 1);
}

#[test]
fn job_ends_before_a_request_that_does_not_fit() {
    assert_eq!(sent(&[1, 1, JOB_BYTES, 1]).attempted(), 2);
    assert_eq!(sent(&[JOB_BYTES, 1]).attempted(), 1);
    assert_eq!(sent(&[1; limits::PIPELINE_IN_FLIGHT_MAX + 1]).attempted(), limits::PIPELINE_IN_FLIGHT_MAX);
}

/// Tries every sequence of five reads, changes and failures.
#[test]
fn response_has_each_outcome_and_receipt_ends_at_the_last_change() {
    const CHANGE: usize = 1;
    const FAILURE: usize = 2;
    for case in 0..3_usize.pow(5) {
        let kinds: Vec<usize> = (0..5).map(|digit| case / 3_usize.pow(digit) % 3).collect();
        let mut leader = sent(&kinds);
        let mut encoded = leader.begin_response();
        for ((request, kind), number) in leader.requests_mut().zip(&kinds).zip(0..) {
            request.take_response(vec![2, 0, 0, 0, CODEC_VERSION, number].into()).expect("a response");
            if *kind == FAILURE {
                request.set_outcome(Err(Error::unavailable(number.to_string())));
            }
            encoded.push(request);
            if *kind == CHANGE {
                encoded.note_change();
            }
        }
        let received = |bytes: &[u8]| {
            let mut origin = sent(&kinds);
            origin.take_response(Bytes::copy_from_slice(bytes)).expect("valid outcomes");
            outcomes(&origin, origin.attempted())
        };
        let last_change = kinds.iter().rposition(|kind| *kind == CHANGE);
        assert_eq!(encoded.receipt().map(received), last_change.map(|last| outcomes(&leader, last + 1)));
        assert_eq!(received(&encoded.finish().expect("a list")), outcomes(&leader, 5));
    }
}

#[test]
fn invalid_response_leaves_all_sent_requests_unknown() {
    let one = [SUCCEEDED, 6, 0, 0, 0, 2, 0, 0, 0, CODEC_VERSION, 7];
    for bytes in [vec![], vec![9], vec![FAILED], [&one[..], &[SUCCEEDED]].concat(), one.repeat(3)] {
        let mut origin = sent(&[1, 1]);
        assert_eq!(
            origin.take_response(bytes.into()).map_err(|error| error.kind),
            Err(ErrorKind::OutcomeUnknown)
        );
        assert_eq!(origin.attempted(), 2);
    }
}
