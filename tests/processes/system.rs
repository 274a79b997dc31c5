//! What a member does with the properties of its operating system.

use std::fs::{self, File};
use std::process::Command;

use crate::process::{Process, QUORATE, Scratch, command, eventually, free_addresses, output};

fn server(scratch: &Scratch) -> Command {
    let [clients, peers] = free_addresses();
    let mut server = command(QUORATE);
    server.current_dir(&scratch.0).arg("server").arg(format!("--listen-peer-urls=http://{peers}"));
    server.args(["listen", "advertise"].map(|verb| format!("--{verb}-client-urls=http://{clients}")));
    server
}

#[test]
fn a_member_without_threads_says_why_it_cannot_start() {
    let scratch = Scratch::new("threads");
    let mut server = server(&scratch);
    // No address space has room for such a stack.
    server.env("RUST_MIN_STACK", (1_u64 << 60).to_string());
    let piped = output(&mut server).unwrap_err();
    assert!(piped.contains("cannot start the network thread"), "{piped}");

    let log = scratch.0.join("log");
    output(server.stderr(File::create(&log).unwrap())).unwrap_err();
    let logged = fs::read_to_string(log).unwrap();
    assert!(logged.contains("cannot start the log's thread"), "{logged}");
}

#[test]
fn a_member_takes_no_huge_pages() {
    let scratch = Scratch::new("huge-pages");
    let member = Process::start(&mut server(&scratch), &scratch.0.join("log"));
    eventually("a process without huge pages", || {
        let status = fs::read_to_string(format!("/proc/{}/status", member.child.id())).unwrap();
        let has_started = fs::metadata(scratch.0.join("log")).is_ok_and(|log| log.len() > 0);
        if has_started && !status.contains("THP_enabled:\t1") { Ok(()) } else { Err(status) }
    });
}

#[test]
fn a_command_under_a_lock_keeps_huge_pages() {
    let scratch = Scratch::new("command-huge-pages");
    let mut server = server(&scratch);
    let url = server.get_args().find_map(|flag| flag.to_str()?.strip_prefix("--listen-client-urls=")).unwrap();
    let mut lock = command(QUORATE);
    lock.args(["ctl", "--endpoints", url, "lock", "name", "--", "cat", "/proc/self/status"]);
    let _member = Process::start(&mut server, &scratch.0.join("log"));

    let setting = |status: &str| status.lines().find(|line| line.starts_with("THP_enabled")).map(str::to_owned);
    let inherited = eventually("the lock", || output(&mut lock));
    assert_eq!(setting(&inherited), setting(&fs::read_to_string("/proc/self/status").unwrap()));
}
