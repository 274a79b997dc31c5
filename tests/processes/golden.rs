//! Compares what our `etcdctl` prints against our `etcd` with the recorded output of the real pair.
//!
//! `GOLDEN_SERVER` names another server, such as real etcd. `GOLDEN_RECORD` names the real etcdctl, whose output then replaces
//! the recorded one.

mod runner;

use std::path::{Path, PathBuf};

use crate::process::{Process, QUORATE, Scratch, command, free_addresses};
use runner::Recorded;

#[test]
fn etcdctl_prints_what_was_recorded_from_etcd() {
    let scratch = Scratch::new("golden");
    let ours = |name: &str| {
        let link = scratch.0.join(name);
        std::os::unix::fs::symlink(QUORATE, &link).unwrap();
        link
    };
    let server = std::env::var_os("GOLDEN_SERVER").map_or_else(|| ours("etcd"), PathBuf::from);
    let (tool, recorded) = match std::env::var_os("GOLDEN_RECORD") {
        Some(etcdctl) => (etcdctl.into(), Recorded::IsReplaced),
        None => (ours("etcdctl"), Recorded::Holds),
    };

    let [endpoint, peer] = free_addresses().map(|address| format!("http://{address}"));
    let mut server = command(server);
    server
        .args(["--name=m0", "--data-dir=data", &format!("--initial-cluster=m0={peer}")])
        .args(["--listen-client-urls", &endpoint, "--advertise-client-urls", &endpoint])
        .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
        .current_dir(&scratch.0);
    let _server = Process::start(&mut server, &scratch.0.join("log"));

    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/processes/golden/ctl.txt");
    let cases = runner::run(&script, &tool, &endpoint, recorded).unwrap_or_else(|reason| panic!("{reason}"));
    assert!(cases > 0, "the script has no case");
}
