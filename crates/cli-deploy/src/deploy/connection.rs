//! One ssh connection to a machine, to a root shell that runs `remote.sh`.
//!
//! Invariant: the command line that ssh gets is a constant. Names, settings and secrets travel on standard input.

use anyhow::{Context, anyhow, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use quorate_cli_common::password;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

const SCRIPT: &str = include_str!("remote.sh");
const NEEDS_PASSWORD: &str = "quorate-needs-password:";
const IS_READY: &str = "quorate-is-ready:\n";
/// Becomes root, and runs the script that follows on standard input. Every login shell reads these quotes alike.
const LOADER: &str = concat!(
    r#"sh -c 'if [ "$(id -u)" = 0 ]; then exec "$@"; else exec sudo -S -p quorate-needs-password: "$@"; fi 2>&1' "#,
    r#"sh bash -c 'echo quorate-is-ready: && read -r bytes && eval "$(head -c "$bytes")"'"#,
);
/// The most that a login may print before the shell is ready.
const GREETING_BYTES_MAX: usize = 64 << 10;
/// `remote.sh` sends less than this, even in base64.
const REPLY_BYTES_MAX: u64 = 4 << 20;
/// `remote.sh` exits after six of these without a line.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// The way to the machines.
pub(super) struct Ssh {
    /// A shell command, as the operator gave it.
    command: String,
    /// The password that sudo accepted last.
    password: Option<String>,
}

pub(super) struct Connection {
    host: String,
    process: Child,
    /// A request holds the mutex until its reply, so that no heartbeat gets among the bytes of a file.
    pipes: Option<Arc<Mutex<Pipes>>>,
}

struct Pipes {
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

/// The result of a function of `remote.sh`.
pub(super) struct Reply {
    pub(super) is_success: bool,
    pub(super) output: Vec<u8>,
}

impl Ssh {
    pub(super) fn new(command: &str) -> Self {
        Self { command: command.to_owned(), password: None }
    }

    /// Starts ssh. It prints its own errors, and asks its own questions at the terminal.
    pub(super) fn spawn(&self, options: &[String], host: &str, remote_command: &str) -> anyhow::Result<Child> {
        ensure!(!host.starts_with('-'), "{host:?} is not a host");
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("exec {} \"$@\"", self.command), "ssh"]);
        // With these options, ssh itself exits when a machine is or falls silent, so no read here needs a timeout.
        shell
            .args(["-T", "-oConnectTimeout=15", "-oServerAliveInterval=10"])
            .args(options)
            .args([host, remote_command]);
        shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("cannot run ssh")
    }

    pub(super) fn connect(&mut self, host: &str) -> anyhow::Result<Connection> {
        let mut process = self.spawn(&[], host, LOADER)?;
        let (input, output) = process.stdin.take().zip(process.stdout.take()).expect("both are pipes");
        let mut connection = Connection { host: host.to_owned(), process, pipes: None };
        let mut pipes = Pipes { input, output: BufReader::new(output) };

        self.become_root(host, &mut pipes)?;
        write!(pipes.input, "{}\n{SCRIPT}", SCRIPT.len()).map_err(|_| connection.broken())?;
        // `head` may read beyond the script, so nothing else is sent until the script has begun.
        let mut greeting = String::new();
        pipes.output.by_ref().take(GREETING_BYTES_MAX as u64).read_line(&mut greeting)?;
        ensure!(greeting == IS_READY, "the shell on {host} has failed: {}", greeting.trim());

        let pipes = Arc::new(Mutex::new(pipes));
        let watched = Arc::downgrade(&pipes);
        std::thread::spawn(move || send_heartbeats(&watched));
        connection.pipes = Some(pipes);
        Ok(connection)
    }

    /// Reads what the login prints, and answers sudo, until the shell is ready.
    fn become_root(&mut self, host: &str, pipes: &mut Pipes) -> anyhow::Result<()> {
        let (mut printed, mut has_answered) = (Vec::new(), false);
        while !printed.ends_with(IS_READY.as_bytes()) {
            let mut byte = [0];
            if printed.len() > GREETING_BYTES_MAX || pipes.output.read_exact(&mut byte).is_err() {
                match String::from_utf8_lossy(&printed).trim() {
                    "" => bail!("ssh cannot log in to {host}"),
                    text => bail!("cannot become root on {host}: {text}"),
                }
            }
            printed.push(byte[0]);
            if !printed.ends_with(NEEDS_PASSWORD.as_bytes()) {
                continue;
            }

            let password = match self.password.take().filter(|_| !has_answered) {
                Some(known) => known,
                None => password::prompt(&format!("Password for sudo on {host}: "))
                    .map_err(|error| anyhow!(error.message))?,
            };
            ensure!(
                !password.is_empty(),
                "sudo on {host} {}. Type it at the terminal, or pass it on standard input",
                if has_answered { "has refused the password" } else { "needs a password" }
            );
            writeln!(pipes.input, "{password}")?;
            (self.password, printed, has_answered) = (Some(password), Vec::new(), true);
        }
        Ok(())
    }
}

/// The shell decodes this form without starting a process.
fn escaped(argument: &str) -> String {
    let escape =
        |byte: u8| if byte.is_ascii_alphanumeric() { char::from(byte).to_string() } else { format!("\\x{byte:02x}") };
    argument.bytes().map(escape).collect()
}

fn send_heartbeats(pipes: &Weak<Mutex<Pipes>>) {
    loop {
        std::thread::sleep(HEARTBEAT_INTERVAL);
        let Some(pipes) = pipes.upgrade() else { return };
        if pipes.lock().unwrap_or_else(PoisonError::into_inner).input.write_all(b"\n").is_err() {
            return;
        }
    }
}

impl Connection {
    /// Calls a function of `remote.sh`. `payload` follows the request, for the function to read.
    pub(super) fn request(&self, function: &'static str, arguments: &[&str], payload: &[u8]) -> anyhow::Result<Reply> {
        let words: Vec<String> = arguments.iter().map(|argument| format!(" ={}", escaped(argument))).collect();
        let request = [format!("{function} {}{}\n", payload.len(), words.concat()).as_bytes(), payload].concat();

        let pipes = self.pipes.as_ref().expect("only `drop` takes them");
        let mut pipes = pipes.lock().unwrap_or_else(PoisonError::into_inner);
        let mut line = String::new();
        pipes.input.write_all(&request).map_err(|_| self.broken())?;
        pipes.output.by_ref().take(REPLY_BYTES_MAX).read_line(&mut line).map_err(|_| self.broken())?;

        let (code, output) =
            line.strip_suffix('\n').and_then(|line| line.split_once(' ')).ok_or_else(|| self.broken())?;
        let output =
            BASE64.decode(output).map_err(|_| anyhow!("the shell on {} has failed: {}", self.host, line.trim()))?;
        Ok(Reply { is_success: code == "0", output })
    }

    /// Works like [`Self::request`], and turns the output of a function that has failed into the error.
    pub(super) fn run(&self, function: &'static str, arguments: &[&str], payload: &[u8]) -> anyhow::Result<Vec<u8>> {
        let reply = self.request(function, arguments, payload)?;
        ensure!(reply.is_success, "on {}: {}", self.host, reply.text());
        Ok(reply.output)
    }

    fn broken(&self) -> anyhow::Error {
        anyhow!("the connection to {} has broken", self.host)
    }
}

impl Reply {
    pub(super) fn text(&self) -> String {
        String::from_utf8_lossy(&self.output).trim().to_owned()
    }
}

impl Drop for Connection {
    /// Waits for the shell's exit, so that the lock is free and the staged keys are gone when the command ends.
    fn drop(&mut self) {
        self.pipes = None;
        let _ = self.process.wait();
    }
}
