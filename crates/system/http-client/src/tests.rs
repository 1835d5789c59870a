//! Requests to a scripted server, over a pipe in memory.

use std::io;
use std::time::Duration;

use http::Request;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::mpsc;

use crate::body::RequestBody;
use crate::connection::Connection;
use crate::error::NoResponse;
use crate::request::{Limits, send_over};

const LIMITS: Limits =
    Limits { connect: Duration::ZERO, response: Duration::from_secs(600), response_bytes: 4 };

/// Reads the head of a request, and writes a response that announces `length` bytes.
async fn respond(server: &mut DuplexStream, length: usize, body: &str) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(server.read_u8().await.expect("a request"));
    }
    let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{body}");
    server.write_all(response.as_bytes()).await.expect("an open pipe");
}

#[tokio::test]
async fn early_response_counts_unless_it_is_cut_or_too_long() {
    for (length, body, is_valid) in [(4, "full", true), (4, "cut", false), (5, "large", false)] {
        let (client, mut server) = duplex(1024);
        tokio::spawn(async move { respond(&mut server, length, body).await });
        let request = Request::put("/").body(vec![0; 100_000]).expect("a request");
        match send_over(client, "server", request, &LIMITS).await {
            Ok(response) => assert!(is_valid && response.body() == body, "{body}"),
            Err(error) => assert!(!is_valid && matches!(error, NoResponse::Broken(_)), "{body}: {error}"),
        }
    }
}

#[tokio::test]
async fn connection_is_reused_and_lives_as_long_as_its_last_body() {
    let (client, mut server) = duplex(1024);
    let mut connection = Connection::open(Box::new(client), "server").await.expect("a connection");
    let get = || Request::new(RequestBody::whole(""));
    let (first, ()) = tokio::join!(connection.send(get()), respond(&mut server, 1, "a"));
    assert_eq!(first.expect("a response").into_body().collect(4).await.expect("a body"), "a");
    assert!(connection.is_reusable().await);

    let (second, ()) = tokio::join!(connection.send(get()), respond(&mut server, 1, ""));
    drop(connection);
    server.write_all(b"b").await.expect("an open pipe");
    assert_eq!(second.expect("a response").into_body().collect(4).await.expect("a body"), "b");
    assert!(server.read_u8().await.is_err(), "the stream is closed");
}

#[tokio::test]
async fn failed_upload_has_no_last_chunk() {
    let (client, mut server) = duplex(1024);
    let mut connection = Connection::open(Box::new(client), "server").await.expect("a connection");
    let (source, chunks) = mpsc::channel(2);
    for chunk in [Ok("part".into()), Err(io::Error::other("unreadable"))] {
        source.try_send(chunk).expect("room");
    }
    drop(source);
    let request = Request::put("/").body(RequestBody::streaming(chunks)).expect("a request");
    assert!(matches!(connection.send(request).await, Err(NoResponse::Broken(_))));
    let mut sent = Vec::new();
    server.read_to_end(&mut sent).await.expect("the bytes");
    assert!(!sent.ends_with(b"0\r\n\r\n"));
}
