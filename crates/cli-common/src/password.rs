//! Prompts for passwords at the terminal, or reads them from standard input.
//!
//! Invariant: a typed password is never echoed.

use std::io::{IsTerminal, Read};
use std::process::{Child, Command, Stdio};

use crate::failure::Failure;
use crate::print::write_out;
use quorate_go_compat::{user_file, word};

/// Shows a prompt and reads a line.
///
/// # Errors
/// An input that cannot be read.
pub fn prompt(text: &str) -> Result<String, Failure> {
    // Echo is disabled before the prompt appears, so that nothing typed right after it is visible.
    let echo_guard = std::io::stdin().is_terminal().then(EchoGuard::new);
    let line = write_out(&word::bytes(text)).and_then(|()| read_line());
    drop(echo_guard);
    write_out(b"\n")?;
    Ok(word::from_bytes(&line?).trim().to_owned())
}

/// Reads the first word of a line; there need not be one.
///
/// # Errors
/// An input that cannot be read.
pub fn read() -> Result<String, Failure> {
    Ok(String::from_utf8_lossy(&read_line()?).split_whitespace().next().unwrap_or_default().to_owned())
}

/// Reads a line; the end of the input ends it as well.
fn read_line() -> Result<Vec<u8>, Failure> {
    user_file::read_line(std::io::stdin().lock())
        .map_err(|error| Failure::input(format!("cannot read the standard input: {error}")))
}

/// Asks for a new password, twice.
///
/// # Errors
/// An empty line, two different answers, or as [`prompt`].
pub fn prompt_new(user: &str) -> Result<String, Failure> {
    let password = prompt(&format!("Password of {user}: "))?;
    if password.is_empty() {
        return Err(Failure::arguments("empty password"));
    }
    if prompt(&format!("Type password of {user} again for confirmation: "))? != password {
        return Err(Failure::arguments("given passwords are different"));
    }
    Ok(password)
}

/// Disables the terminal's echo until this is dropped or the process exits, even by a signal. If that fails, the password is
/// read with echo.
struct EchoGuard(Option<Child>);

/// A script that disables the echo until its input is closed. It ignores SIGINT, so it can restore the echo after Ctrl-C.
const ECHO_OFF_SCRIPT: &str = "trap '' INT TTOU; stty -echo </dev/tty; echo; read _; stty echo </dev/tty";

impl EchoGuard {
    fn new() -> Self {
        let mut shell = Command::new("sh");
        shell.args(["-c", ECHO_OFF_SCRIPT]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = shell.spawn().ok();
        if let Some(output) = child.as_mut().and_then(|child| child.stdout.as_mut()) {
            // The script prints a line once the echo is off. End of file means that it has failed.
            let _ = output.read_exact(&mut [0]);
        }
        Self(child)
    }
}

impl Drop for EchoGuard {
    fn drop(&mut self) {
        if let Some(mut child) = self.0.take() {
            // This closes its input.
            let _ = child.wait();
        }
    }
}
