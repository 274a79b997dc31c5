//! The parts of a cluster that need no server program, and the ways a program can fail.

use super::*;
use std::os::unix::fs::PermissionsExt;

fn spec(binary: &Path, directory: &Path, server_arguments: &[String]) -> ClusterSpec {
    let (server_arguments, directory) = (server_arguments.to_vec(), Some(directory.to_owned()));
    let start = StartArguments { server_arguments, parent_directory: directory, server_cpus: None, keep: false };
    ClusterSpec { binary: binary.to_owned(), members: 3, start }
}

/// A directory of this test, removed when dropped.
struct TestDirectory(PathBuf);

impl TestDirectory {
    fn new(name: &str) -> Self {
        let directory = std::env::temp_dir().join(format!("quorate-bench-test-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&directory).unwrap();
        Self(directory)
    }

    fn program(&self, text: &str) -> PathBuf {
        let program = self.0.join("program");
        std::fs::write(&program, text).unwrap();
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
        program
    }

    fn clusters_left(&self) -> usize {
        std::fs::read_dir(&self.0).unwrap().filter(|entry| entry.as_ref().unwrap().path().is_dir()).count()
    }
}

impl Drop for TestDirectory {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

#[test]
fn members_get_etcds_flags() {
    let local = |index: u16| LocalMember { name: format!("m{index}"), client_port: 10 + index, peer_port: 20 + index };
    let local_members = [0, 1, 2].map(local);
    let extra = ["--log-level=warn".to_owned()];
    let (binary, directory) = (Path::new("/bin/etcd"), Path::new("/f"));
    let arguments = member_arguments(&spec(binary, directory, &extra), &local_members, 1, directory);
    let want = "--name m1 --data-dir /f/m1 --listen-client-urls http://127.0.0.1:11 \
        --advertise-client-urls http://127.0.0.1:11 --listen-peer-urls http://127.0.0.1:21 \
        --initial-advertise-peer-urls http://127.0.0.1:21 \
        --initial-cluster m0=http://127.0.0.1:20,m1=http://127.0.0.1:21,m2=http://127.0.0.1:22 --log-level=warn";
    assert_eq!(arguments.join(std::ffi::OsStr::new(" ")), want);
    let arguments = member_arguments(&spec(Path::new("./quorate"), directory, &[]), &local_members, 0, directory);
    assert_eq!(arguments[..2], ["server", "--name"]);
}

#[test]
fn ports_are_different() {
    let mut ports: Vec<u16> =
        allocate_members(3).unwrap().iter().flat_map(|local| [local.client_port, local.peer_port]).collect();
    ports.sort_unstable();
    ports.dedup();
    assert_eq!(ports.len(), 6);
}

#[test]
fn health_is_what_the_answer_says() {
    let response = |status, body: &'static str| Fetched { status, headers: Default::default(), body: body.into() };
    assert!(is_healthy(&response(http::StatusCode::OK, r#"{"health":"true","reason":""}"#)));
    assert!(is_healthy(&response(http::StatusCode::OK, r#"{"health": "true"}"#)));
    assert!(!is_healthy(&response(http::StatusCode::SERVICE_UNAVAILABLE, r#"{"health":"true"}"#)));
    assert!(!is_healthy(&response(http::StatusCode::OK, r#"{"health":"false","reason":"RAFT NO LEADER"}"#)));
    assert!(!is_healthy(&response(http::StatusCode::OK, "")));
}

#[tokio::test]
async fn a_program_that_ends_is_reported_with_its_log() {
    let directory = TestDirectory::new("ends");
    let program = directory.program("#!/bin/sh\necho no such flag >&2\nexit 3\n");
    let error = Cluster::start(&spec(&program, &directory.0, &[])).await.unwrap_err().to_string();
    assert!(error.contains("exit status: 3") && error.contains("no such flag"), "{error}");
    assert_eq!(directory.clusters_left(), 0);
}

#[tokio::test]
async fn a_program_that_is_none_is_reported() {
    let directory = TestDirectory::new("none");
    let program = directory.0.join("missing");
    let error = format!("{:#}", Cluster::start(&spec(&program, &directory.0, &[])).await.unwrap_err());
    assert!(error.contains("missing"), "{error}");
    assert_eq!(directory.clusters_left(), 0);
}

#[tokio::test]
async fn a_start_that_is_given_up_leaves_no_process() {
    let directory = TestDirectory::new("given-up");
    let pids = directory.0.join("pids");
    let program = directory.program(&format!("#!/bin/sh\necho $$ >> {}\nexec sleep 1000\n", pids.display()));
    let read_pids = || std::fs::read_to_string(&pids).unwrap_or_default();
    {
        let spec = spec(&program, &directory.0, &[]);
        let mut start = std::pin::pin!(Cluster::start(&spec));
        let deadline = Instant::now() + Duration::from_secs(20);
        while read_pids().lines().count() < 3 {
            assert!(Instant::now() < deadline, "three members start");
            assert!(timeout(Duration::from_millis(10), &mut start).await.is_err(), "these members are never healthy");
        }
    }
    assert_eq!(directory.clusters_left(), 0);
    for pid in read_pids().lines() {
        let stat = format!("/proc/{pid}/stat");
        let deadline = Instant::now() + Duration::from_secs(20);
        // A killed process is gone, or a zombie until the runtime has waited for it.
        while std::fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z ")) {
            assert!(Instant::now() < deadline, "process {pid} still runs");
            tokio::task::yield_now().await;
        }
    }
}
