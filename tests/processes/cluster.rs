//! Three members as docs/install.md sets them up: with mutual TLS, authentication and an encrypted continuous backup.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;

use crate::process::{Process, QUORATE, Scratch, command, eventually, free_addresses, output};

/// The name and password of a user who may read and write below [`PREFIX`].
pub(crate) const LOGIN: &str = "app:secret";
pub(crate) const PREFIX: &str = "app/";

pub(crate) const ALL: [usize; 3] = [0, 1, 2];

pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) directory: PathBuf,
    pub(crate) peer: SocketAddr,
    client: SocketAddr,
}

pub(crate) struct Cluster {
    /// The processes come first, so that they end before their files are removed.
    processes: [Option<Process>; 3],
    pub(crate) members: [Member; 3],
    pub(crate) scratch: Scratch,
}

impl Cluster {
    pub(crate) fn bootstrap(name: &str) -> Self {
        let scratch = Scratch::new(name);
        let members = ALL.map(|index| {
            let (name, [client, peer]) = (format!("m{index}"), free_addresses());
            Member { directory: scratch.0.join("prod").join(&name), name, client, peer }
        });
        let mut cluster = Self { processes: Default::default(), members, scratch };

        cluster.write_configuration();
        for index in ALL {
            cluster.start(index);
        }
        cluster.await_health();

        for line in [
            "auth apply prod/users.json",
            &format!("user add {LOGIN}"),
            "role add app",
            &format!("role grant-permission app readwrite {PREFIX} --prefix"),
            "user grant-role app app",
        ] {
            output(&mut cluster.as_root(&ALL, line)).unwrap();
        }
        cluster
    }

    fn write_configuration(&self) {
        let backup = self.scratch.0.join("backup");
        std::fs::create_dir(&backup).unwrap();
        let hosts = self.members.iter().map(|member| format!("{}={}", member.name, member.client.ip()));
        let mut init = self.quorate("init prod --config-dir=. --data-dir=data --backup-to");
        output(init.arg(backup).args(hosts)).unwrap();
        output(&mut self.quorate("cert user prod app --password-login")).unwrap();

        // An etcd on this machine may hold the usual ports on every address.
        for Member { directory, .. } in &self.members {
            let path = directory.join("quorate.yaml");
            let mut text = std::fs::read_to_string(&path).unwrap();
            for Member { client, peer, .. } in &self.members {
                text = text.replace(&format!("{}:2379", client.ip()), &client.to_string());
                text = text.replace(&format!("{}:2380", peer.ip()), &peer.to_string());
            }
            std::fs::write(path, text).unwrap();
        }
    }

    pub(crate) fn start(&mut self, index: usize) {
        let directory = &self.members[index].directory;
        let mut server = self.quorate("server --config-file=quorate.yaml");
        self.processes[index] = Some(Process::start(server.current_dir(directory), &directory.join("log")));
    }

    /// Ends a member with SIGKILL.
    pub(crate) fn kill(&mut self, index: usize) {
        self.processes[index] = None;
    }

    pub(crate) fn await_health(&self) {
        eventually("healthy members", || output(&mut self.as_root(&ALL, "endpoint health")));
    }

    /// Returns the index of the member that says that it leads.
    pub(crate) fn leader(&self) -> usize {
        let leads = |index: &usize| {
            json(&mut self.as_root(&[*index], "endpoint status")).is_ok_and(|statuses| {
                let status = &statuses[0]["Status"];
                status["leader"].is_u64() && status["leader"] == status["header"]["member_id"]
            })
        };
        eventually("a leader", || ALL.into_iter().find(leads).ok_or_else(|| "no member leads".to_owned()))
    }

    /// Returns `quorate` with the words of `line`.
    pub(crate) fn quorate(&self, line: &str) -> Command {
        let mut command = command(QUORATE);
        command.args(line.split(' ')).current_dir(&self.scratch.0);
        command
    }

    /// Returns `quorate ctl` for these members, with a certificate that names root.
    pub(crate) fn as_root(&self, members: &[usize], line: &str) -> Command {
        self.ctl("root", members, line)
    }

    /// Returns `quorate ctl` for these members, which logs in with [`LOGIN`].
    pub(crate) fn as_app(&self, members: &[usize], line: &str) -> Command {
        self.ctl("app", members, &format!("--user={LOGIN} {line}"))
    }

    /// Returns `quorate ctl` for these members, with the certificate in the directory `user`.
    pub(crate) fn ctl(&self, user: &str, members: &[usize], line: &str) -> Command {
        let endpoints: Vec<String> = members.iter().map(|&i| format!("https://{}", self.members[i].client)).collect();
        let mut ctl = self.quorate(&format!("ctl {line}"));
        ctl.env("ETCDCTL_ENDPOINTS", endpoints.join(","));
        for (variable, file) in [("CACERT", "ca.crt"), ("CERT", "client.crt"), ("KEY", "client.key")] {
            ctl.env(format!("ETCDCTL_{variable}"), format!("prod/{user}/{file}"));
        }

        // The tests claim nothing about speed, and the program is not optimized.
        ctl.env("ETCDCTL_DIAL_TIMEOUT", "30s").env("ETCDCTL_COMMAND_TIMEOUT", "30s");
        ctl
    }
}

/// Runs a command of `quorate ctl`, and returns the server's response.
pub(crate) fn json(ctl: &mut Command) -> Result<Value, String> {
    output(ctl.arg("--write-out=json")).map(|text| serde_json::from_str(&text).expect("ctl prints JSON"))
}

pub(crate) fn revision(response: &Value) -> i64 {
    response["header"]["revision"].as_i64().expect("a response has a revision")
}
