//! Any bytes of a peer are a frame, which survives its own encoding, or an error.
#![no_main]

mod seeds;

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use slipring_model::{BucketId, ClusterId, ErrorKind, NodeId, Position, Signature, StorageId};
use slipring_wire::{
    Ack, Clear, Cleared, Count, Differences, DigestMany, Execute, ExecuteMany, Fetch, Frame, Greeting, Hello,
    Keys, Members, MergeCleared, Message, PROTOCOL_VERSIONS, Packed, Page, Reply, Request, StartProof,
    Store, StoreMany,
};

/// Frames with one message of many kinds, one with all of them, and a greeting.
fn examples() -> Vec<Bytes> {
    let (bucket, epoch, key, cell) = (BucketId(3), 7, Bytes::from("key"), Bytes::from("cell"));
    let (from, to) = (Position(0), Position(u64::MAX));
    let requests = [
        Request::Store(Store { bucket, epoch, key: key.clone(), cell: cell.clone() }),
        Request::Fetch(Fetch { bucket, epoch, key: key.clone(), more: Default::default() }),
        Request::Execute(Execute {
            deadline: Some(slipring_model::Moment(7)),
            bucket,
            epoch,
            read_acks: 2,
            write_acks: 0,
            deadline_ms: 500,
            key: key.clone(),
            request: cell.clone(),
            is_transaction: true,
        }),
        Request::Count(Count { bucket, bits: 8, partitions: vec![1, 2], is_ending: true }),
        Request::Clear(Clear { bucket, from, to, deadline: None }),
        Request::MergeCleared(MergeCleared {
            bucket,
            epoch,
            from,
            to,
            cells: vec![(key.clone(), cell.clone())],
        }),
        Request::Join(Bytes::from("{}")),
        Request::DigestMany(DigestMany { bucket, epoch, keys: Packed::of([[&key[..]]; 2].into_iter()) }),
        Request::StoreMany(StoreMany {
            bucket,
            epoch,
            is_overwrite: true,
            cells: Packed::of([[&key[..], &cell]; 2].into_iter()),
        }),
        Request::ExecuteMany(ExecuteMany {
            bucket,
            epoch,
            deadline_ms: 500,
            deadline: None,
            requests: Packed::of([[&key[..], &cell]; 2].into_iter()),
        }),
        Request::Status,
        Request::LaterStart(StartProof {
            storage: StorageId([2; 16]),
            incarnation: 3,
            boot: 4,
            signature: Signature([5; 64]),
        }),
    ];
    let replies = [
        Reply::Stored,
        Reply::Cell(Some(cell.clone())),
        Reply::Digest(None),
        Reply::ExecutedMany(vec![Ok(cell.clone())]),
        Reply::ExecutedOne { index: 1, response: cell.clone() },
        Reply::DigestMany(vec![None, Some(7)]),
        Reply::Acks(vec![Ack::Stored, Ack::Overtaken(cell.clone()), Ack::Again { epoch }]),
        Reply::Keys(Keys { keys: vec![key.clone()], next: None }),
        Reply::Digests(Differences { missing: vec![key.clone()], cells: vec![(key, cell)], next: None }),
        Reply::Cleared(Cleared { count: 3, next: Some(to) }),
        Reply::StillThere(Page { cells: vec![(Bytes::from("key"), Bytes::from("cell"))], next: None }),
        Reply::Members(Members { epoch: 7, nodes: vec![(NodeId([1; 32]), "127.0.0.1:7946".to_owned())] }),
        Reply::Failed { kind: ErrorKind::Overloaded, message: "later".to_owned() },
    ];
    let requests = requests.map(|request| Message::request(1, request));
    let replies = replies.map(|reply| Message::Reply { id: 1, reply });
    let messages: Vec<Message> = requests.into_iter().chain(replies).collect();
    let cluster = ClusterId([5; 16]);
    let hello = Hello {
        versions: PROTOCOL_VERSIONS,
        cluster: Some(cluster),
        node: NodeId([1; 32]),
        storage: StorageId([2; 16]),
        incarnation: 3,
        boot: 4,
        peer_address: "127.0.0.1:7946".to_owned(),
        is_question: false,
        redis_cluster_address: "127.0.0.1:6479".to_owned(),
    };
    let single = messages.iter().map(|message| Frame::new(cluster, 9, vec![message.clone()]).encode());
    let mut all: Vec<Bytes> = single.collect();
    let greeting = Greeting { hello, secret: Some([6; 32]), to: Some(NodeId([7; 32])) };
    all.extend([Frame::new(cluster, 9, messages).encode(), greeting.encode()]);
    all
}

fuzz_target!(init: seeds::plant(examples()), |bytes: &[u8]| {
    if let Ok(mut frame) = Frame::decode(Bytes::copy_from_slice(bytes)) {
        frame.unknown.clear();
        for message in &frame.messages {
            if let Message::Request { request: Request::StoreMany(StoreMany { cells, .. }), .. } = message
                && let Some(rows) = cells.rows()
            {
                assert_eq!(Packed::of(rows.into_iter()), *cells);
            }
        }
        assert_eq!(Frame::decode(frame.encode()), Ok(frame));
    }
    if let Ok(greeting) = Greeting::decode(bytes) {
        assert_eq!(Greeting::decode(&greeting.encode()), Ok(greeting));
    }
});
