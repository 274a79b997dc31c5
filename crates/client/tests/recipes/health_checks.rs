//! Instances with checks, on both servers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use crate::common::{Cluster, Kind, keys, soon};
use quorate_client::{Check, CheckedRegistration, Instance, Listing, Namespace, SessionOptions};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

on_both!(an_instance_is_listed_while_its_check_passes, only_failures_in_a_row_withdraw_an_instance);

fn register(namespace: &Namespace, name: &str, check: Check) -> CheckedRegistration {
    let check = check.every(Duration::from_millis(20));
    namespace.register_checked("web", name, &Instance::at("10.0.0.7:80"), check, SessionOptions::default()).unwrap()
}

/// Waits for a state whose text has a part.
async fn becomes(registration: &mut CheckedRegistration, part: &str) {
    let mut listing = registration.listing().unwrap();
    while !format!("{listing:?}").contains(part) {
        listing = soon(part, registration.changed()).await.unwrap();
    }
}

async fn an_instance_is_listed_while_its_check_passes(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let (namespace, client) = (cluster.namespace().await, cluster.client().await);

    // The server answers with this status, or not at all if it is 0.
    let status = Arc::new(AtomicU16::new(503));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let answered = status.clone();
    let serving = tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let _ = stream.read(&mut [0; 1_024]).await;
            match answered.load(SeqCst) {
                0 => drop(stream.read(&mut [0]).await),
                status => drop(stream.write_all(format!("HTTP/1.1 {status} X\r\n\r\n").as_bytes()).await),
            }
        }
    });

    let mut http = register(&namespace, "http", Check::http(&format!("http://{address}/health")).unwrap());
    for (answer, expected, count) in
        [(503, "status 503", 0), (200, "Listed", 1), (0, "no answer", 0), (302, "Listed", 1)]
    {
        status.store(answer, SeqCst);
        becomes(&mut http, expected).await;
        assert_eq!(keys(&client, "").await.len(), count, "{expected}");
    }
    http.deregister().await;

    let mut tcp = register(&namespace, "tcp", Check::tcp(address));
    becomes(&mut tcp, "Listed").await;
    serving.abort();
    becomes(&mut tcp, "refused").await;

    let mut command = register(&namespace, "command", Check::command("sh", ["-c", "exit 3"]));
    becomes(&mut command, "exit status: 3").await;
    assert_eq!(keys(&client, "").await, [""; 0]);

    becomes(&mut register(&namespace, "command", Check::command("true", [""; 0])), "Listed").await;
    assert!(["https://a/", "a:80", "http:///x", "http://a/ b"].iter().all(|url| Check::http(url).is_err()));
}

async fn only_failures_in_a_row_withdraw_an_instance(kind: Kind) {
    let cluster = Cluster::start(kind, 1).await;
    let namespace = cluster.namespace().await;

    // Two runs of three fail, and all after the run `last`.
    let (runs, last) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(u32::MAX)));
    let (counted, limit) = (runs.clone(), last.clone());
    let check = Check::new(move || {
        let run = counted.fetch_add(1, SeqCst);
        std::future::ready(if run > limit.load(SeqCst) {
            Err("down")
        } else if run % 3 == 0 {
            Ok(())
        } else {
            Err("a slip")
        })
    });
    let mut registration = register(&namespace, "a", check.withdraw_after(3));
    becomes(&mut registration, "Listed").await;

    last.store(runs.load(SeqCst) + 10, SeqCst);
    assert_eq!(soon("the end", registration.changed()).await.unwrap(), Listing::Unhealthy("down".to_owned()));
}
