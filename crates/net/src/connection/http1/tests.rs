//! Tests an HTTP/1 connection with pipelined, split and damaged requests.

use super::*;
use crate::connection::http1;
use crate::fuzz_mutate::Mutator;
use crate::memory::MemoryPool;
use futures::StreamExt;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use std::future::ready;
use std::time::Duration;
use tokio::io::{AsyncReadExt, duplex};
use tokio::net::{TcpListener, TcpStream};

const REQUESTS: [&str; 12] = [
    "GET /v2/keys/a?recursive=true HTTP/1.1\r\nHost: localhost:2379\r\nUser-Agent: x/1\r\nAccept: */*\r\n\r\n",
    "GET /v2/keys/a HTTP/1.1\r\nhost: x\r\nconnection: Keep-Alive\r\nx-twice: 1\r\nX-Twice:  2 \r\n\r\n",
    "PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nContent-Length: 7\r\n\r\nvalue=1",
    "POST /v2/keys/empty HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n",
    "DELETE /v2/keys/204 HTTP/1.1\r\nHost: x\r\nAccept:\r\n\r\n",
    "GET /v2/keys/close HTTP/1.1\r\nHost: x\r\n\r\n",
    "GET /v2/keys/large HTTP/1.1\r\nHost: x\r\n\r\n",
    "GET /v2/keys/lines HTTP/1.1\r\nHost: x\r\n\r\n",
    "HEAD /v2/keys/a HTTP/1.1\r\nHost: x\r\n\r\n",
    "PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n",
    "GET /v2/keys/a HTTP/1.0\r\nHost: x\r\n\r\n",
    "GET /v2/keys/last HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n",
];

/// An answer that tells all of its request.
fn reflect(request: Request<Bytes>) -> Response<ReplyBody> {
    let path = request.uri().path().trim_start_matches("/v2/keys").to_owned();
    let text = format!("{request:?}\n");
    let mut response = Response::new(match path.as_str() {
        "/empty" | "/204" => ReplyBody::Empty,
        "/large" => ReplyBody::Content(text.repeat(1_000).into()),
        "/lines" => ReplyBody::Text(Box::pin(futures::stream::iter(["one\n", "two\n"].map(Bytes::from)))),
        _ => ReplyBody::Content(text.into()),
    });
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response.headers_mut().insert("x-raft-index", HeaderValue::from_static("7"));
    match path.as_str() {
        "/204" => *response.status_mut() = StatusCode::NO_CONTENT,
        "/close" => drop(response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"))),
        _ => {}
    }
    response
}

/// All that a client hears who says this and then no more, and is slow to listen.
async fn heard(wire: &[u8]) -> Vec<u8> {
    let (mut client, server) = duplex(1 << 10);
    client.shutdown().await.expect("memory fails nobody");
    // What hyper says of nonsense depends on how it is cut, so all of it is there at once.
    let stream = Rewound { first: Bytes::copy_from_slice(wire), stream: server };
    let answer = |request: Request<Incoming>| async {
        let (parts, body) = request.into_parts();
        match body.collect().await {
            Ok(body) => reflect(Request::from_parts(parts, body.to_bytes())),
            // Nobody hears it.
            Err(_) => Response::new(ReplyBody::Empty),
        }
    };
    let (_stop, stopping) = watch::channel(false);
    let serve = async {
        // Why it ended is in what the client heard.
        let _ = http1::serve(stream, answer, &MemoryPool::new().unattributed(), stopping).await;
    };
    let mut heard = Vec::new();
    let (read, ()) = tokio::join!(client.read_to_end(&mut heard), serve);
    read.expect("memory fails nobody");
    heard
}

/// However much of its turn the connection's task had used up when it was looked at last. Only a socket uses some of it up for
/// nothing.
#[tokio::test]
async fn an_idle_connection_ends_with_the_server() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("an address");
    let address = listener.local_addr().expect("an address");
    for requests in 1..300 {
        let (client, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
        let (mut client, (server, _)) = (client.expect("a connection"), accepted.expect("a connection"));
        let (stop, stopping) = watch::channel(false);
        client.write_all(REQUESTS[3].repeat(requests).as_bytes()).await.expect("the server listens");
        let stream = Rewound { first: Bytes::new(), stream: server };
        let answer = |_: Request<Incoming>| ready(Response::new(ReplyBody::Empty));
        let serving =
            tokio::spawn(
                async move { http1::serve(stream, answer, &MemoryPool::new().unattributed(), stopping).await },
            );
        let mut heard = Vec::new();
        while heard.windows(4).filter(|end| end == b"\r\n\r\n").count() < requests {
            assert!(client.read_buf(&mut heard).await.expect("memory fails nobody") > 0);
        }
        stop.send(true).expect("the connection is there");
        let ended = tokio::time::timeout(Duration::from_secs(10), serving).await;
        assert!(ended.is_ok(), "after {requests} requests");
    }
}

/// Python's clients send the body apart from the head, and the network may cut anywhere.
#[tokio::test(start_paused = true)]
async fn a_request_may_come_in_pieces() {
    let request = REQUESTS[2];
    let head_bytes = request.find("\r\n\r\n").expect("a head") + 4;
    for cut in 1..request.len() {
        // With less than a head the connection ends with the server.
        for stops in [false, true].into_iter().take(1 + usize::from(cut >= head_bytes)) {
            let (mut client, server) = duplex(1 << 10);
            let stream = Rewound { first: Bytes::new(), stream: server };
            let answer = |request: Request<Incoming>| async {
                let (parts, body) = request.into_parts();
                reflect(Request::from_parts(parts, body.collect().await.expect("a body").to_bytes()))
            };
            let (stop, stopping) = watch::channel(false);
            let serving =
                tokio::spawn(
                    async move { http1::serve(stream, answer, &MemoryPool::new().unattributed(), stopping).await },
                );
            client.write_all(&request.as_bytes()[..cut]).await.expect("the server listens");
            // This thread's other task sees it.
            tokio::task::yield_now().await;
            stop.send(stops).expect("the connection is there");
            tokio::task::yield_now().await;
            client.write_all(&request.as_bytes()[cut..]).await.expect("the server listens");
            client.shutdown().await.expect("memory fails nobody");
            let mut heard = String::new();
            client.read_to_string(&mut heard).await.expect("a text");
            assert!(
                heard.starts_with("HTTP/1.1 200 OK\r\n") && heard.contains("value=1"),
                "cut at {cut}, {stops}: {heard}"
            );
            serving.await.expect("no panic").expect("a good end");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn incomplete_headers_are_counted_and_time_out_but_an_idle_connection_stays() {
    let long = format!("GET / HTTP/1.1\r\nX-Long: {}", "x".repeat(30_000));
    let slow_body = REQUESTS[2].trim_end_matches('1');
    for (pieces, stays) in [
        (&[REQUESTS[0]][..], true),
        (&[REQUESTS[7]], true),
        (&[REQUESTS[2], "\r\n"], true),
        (&[&REQUESTS[0][..9], &REQUESTS[0][9..]], true),
        (&[slow_body, "1"], true),
        (&["GET / HT"], false),
        (&[REQUESTS[0], "G"], false),
        (&[REQUESTS[7], long.as_str()], false),
    ] {
        let (mut client, server) = duplex(1 << 16);
        let answer = |request: Request<Incoming>| async {
            let (parts, body) = request.into_parts();
            reflect(Request::from_parts(parts, body.collect().await.expect("a body").to_bytes()))
        };
        let ((_stop, stopping), pool) = (watch::channel(false), MemoryPool::new());
        let connection = pool.unattributed();
        let stream = Rewound { first: Bytes::new(), stream: server };
        let mut serving = pin!(http1::serve(stream, answer, &connection, stopping));
        for piece in pieces {
            client.write_all(piece.as_bytes()).await.expect("the server listens");
            assert!(tokio::time::timeout(Duration::from_secs(1), &mut serving).await.is_err());
        }

        let counted = connection.held(crate::memory::Resource::Requests);
        assert_eq!(counted, if pieces.contains(&long.as_str()) { long.len() } else { 0 });
        let ended = tokio::time::timeout(Duration::from_secs(3_600), serving).await;
        assert_eq!(ended.is_err(), stays, "{:.40}", pieces.concat());
    }
}

/// A client may send further requests behind a v2 watch. The bytes that hyper has not read must survive the end of the watch:
/// without them the rest of a value would be read as a request.
#[tokio::test]
async fn no_request_is_lost_after_a_streaming_response() {
    let value = "x".repeat(9_000);
    let large = format!("PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nContent-Length: 9000\r\n\r\n{value}");
    // More than hyper reads at once.
    let wire = [REQUESTS[8], REQUESTS[7], &large, REQUESTS[0]].concat();
    let heard = heard(wire.as_bytes()).await;
    let heard = String::from_utf8(heard).expect("a text");
    assert_eq!(heard.matches("HTTP/1.1 200 OK\r\n").count(), 4, "{heard}");
    assert!(heard.contains(&format!("body: b\"{value}\"")), "{heard}");
}

#[tokio::test]
async fn damaged_requests_end_without_a_panic() {
    // Many at once: hyper waits a while for a body that broke off.
    let checks = futures::stream::iter(0..3_000).map(|seed| async move {
        let mut mutator = Mutator::new(seed);
        let mut pick = || REQUESTS[mutator.random.below(REQUESTS.len() as u64) as usize];
        let (first, second, other) = (pick(), pick(), pick());
        let wire = mutator.mutate([first, second].concat().as_bytes(), other.as_bytes());
        heard(&wire).await
    });
    let responses: Vec<Vec<u8>> = checks.buffer_unordered(1_000).collect().await;
    let served = responses.iter().filter(|heard| heard.starts_with(b"HTTP/1.1 20")).count();
    assert!(served > 300, "{served}");
}
