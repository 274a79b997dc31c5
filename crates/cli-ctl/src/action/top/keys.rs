//! Reads the keyboard while `top` shows its screen.

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use std::io::Read;
use tokio::sync::mpsc;

/// Reads key presses without line buffering or echo. Dropping it restores the terminal.
pub(super) struct Keys {
    before: Termios,
    pressed: mpsc::Receiver<u8>,
}

impl Keys {
    /// Starts to read keys. Returns `None` if the input is not a terminal.
    pub(super) fn listen() -> Option<Self> {
        let before = tcgetattr(std::io::stdin()).ok()?;
        let mut modes = before.clone();
        modes.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
        tcsetattr(std::io::stdin(), OptionalActions::Now, &modes).ok()?;
        let (sender, pressed) = mpsc::channel(1);
        // It waits for a key when the command ends, and goes with the process.
        std::thread::spawn(move || {
            let mut key = [0];
            while matches!(std::io::stdin().read(&mut key), Ok(1)) && sender.blocking_send(key[0]).is_ok() {}
        });
        Some(Self { before, pressed })
    }

    /// Waits until the user presses a key that quits.
    pub(super) async fn quit(keys: &mut Option<Self>) {
        if let Some(keys) = keys {
            while let Some(key) = keys.pressed.recv().await {
                if matches!(key, b'q' | b'Q') {
                    return;
                }
            }
        }
        std::future::pending().await
    }
}

impl Drop for Keys {
    fn drop(&mut self) {
        // A terminal that is gone needs no order.
        let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, &self.before);
    }
}
