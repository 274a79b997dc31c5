//! A cluster loses its leader while clients write and watch.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;

use crate::cluster::{ALL, Cluster, PREFIX, json, revision};
use crate::process::{HANG, Process, eventually, output};

/// How many writes are acknowledged before the kill, and again after it.
const WRITES: usize = 10;

/// How many writes are in flight at the kill.
const CONCURRENT_WRITES: usize = 6;

#[test]
fn a_killed_leader_costs_no_acknowledged_write_and_no_event() {
    let mut cluster = Cluster::bootstrap("failover");
    let leader = cluster.leader();
    let survivors = [(leader + 1) % 3, (leader + 2) % 3];

    // The watcher lists the leader first, so that it loses its stream.
    let (_watcher, events) = watch(&cluster, &[leader, survivors[0], survivors[1]]);
    let mut acknowledged = put_all(&cluster, "before");
    let mut watched = vec![events.recv_timeout(HANG).expect("the watch has begun")];

    // The first of these writes to end triggers the kill. The others may fail, with or without an effect.
    let (sender, outcomes) = channel();
    for number in 0..CONCURRENT_WRITES {
        let (key, sender) = (format!("{PREFIX}during/{number}"), sender.clone());
        let mut put = cluster.as_app(&[ALL[number % 3]], &format!("put {key} {key}"));
        impatient(&mut put);
        std::thread::spawn(move || sender.send(json(&mut put).map(|response| (key, response))));
    }
    drop(sender);
    let first = outcomes.recv().unwrap();
    cluster.kill(leader);
    acknowledged.extend([first].into_iter().chain(outcomes).flatten().map(|(key, put)| (key, revision(&put))));

    // A write whose outcome was unknown can no longer take effect once the new leader has committed one.
    acknowledged.extend(put_all(&cluster, "after"));
    let get = format!("get --prefix {PREFIX} --sort-by=MODIFY");
    let stored = json(&mut cluster.as_app(&survivors, &get)).unwrap()["kvs"].as_array().unwrap().clone();
    for (key, revision) in &acknowledged {
        let key = BASE64_STANDARD.encode(key);
        let is_it = |kv: &Value| kv["key"] == *key && kv["value"] == *key && kv["mod_revision"] == *revision;
        assert!(stored.iter().any(is_it), "the write of revision {revision} is lost");
    }

    while watched.last() != stored.last() {
        watched.push(events.recv_timeout(HANG).expect("the watch goes on"));
    }
    assert_eq!(watched, stored, "the watcher gets each write once, in order");

    cluster.start(leader);
    eventually("the old leader to catch up", || {
        let own = json(cluster.as_app(&[leader], &get).arg("--consistency=s"))?;
        if own["kvs"].as_array() == Some(&stored) { Ok(()) } else { Err(format!("it has {own}")) }
    });
    assert_strangers_are_refused(&cluster);
}

/// Writes [`WRITES`] new keys, and returns each with its revision.
fn put_all(cluster: &Cluster, phase: &str) -> Vec<(String, i64)> {
    let mut attempts = 0;
    let mut put = || {
        // An attempt that fails during an election may still take effect, so each has its own key.
        attempts += 1;
        let key = format!("{PREFIX}{phase}/{attempts}");
        json(&mut cluster.as_app(&ALL, &format!("put {key} {key}"))).map(|response| (key, revision(&response)))
    };
    (0..WRITES).map(|_| eventually("a write", &mut put)).collect()
}

/// Gives a command that may fail the default timeouts again, so that the test does not wait long for it.
fn impatient(ctl: &mut Command) -> &mut Command {
    ctl.env_remove("ETCDCTL_DIAL_TIMEOUT").env_remove("ETCDCTL_COMMAND_TIMEOUT")
}

/// Starts `ctl watch`, and returns the key-value pair of each event.
fn watch(cluster: &Cluster, members: &[usize]) -> (Process, Receiver<Value>) {
    let mut command = cluster.as_app(members, &format!("watch --prefix {PREFIX} --rev=1 --write-out=json"));
    let mut watcher = Process::start(command.stdout(Stdio::piped()), &cluster.scratch.0.join("watch.log"));
    let lines = BufReader::new(watcher.child.stdout.take().unwrap()).lines();

    let (sender, events) = channel();
    std::thread::spawn(move || {
        for line in lines.map_while(Result::ok) {
            let response: Value = serde_json::from_str(&line).expect("ctl prints JSON");
            for event in response["Events"].as_array().into_iter().flatten() {
                let _ = sender.send(event["kv"].clone());
            }
        }
    });
    (watcher, events)
}

/// Shows that TLS and authentication were in force.
fn assert_strangers_are_refused(cluster: &Cluster) {
    let mut no_certificate = cluster.as_app(&ALL, "get app/");
    impatient(&mut no_certificate).env_remove("ETCDCTL_CERT").env_remove("ETCDCTL_KEY");

    for (mut command, reason) in [
        (no_certificate, "certificate"),
        (cluster.ctl("app", &ALL, "--user=app:wrong get app/"), "authentication failed"),
        (cluster.as_app(&ALL, "get secret"), "permission denied"),
    ] {
        let refusal = output(&mut command).unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }
}
