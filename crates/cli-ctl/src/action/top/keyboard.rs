//! Reads the keyboard while `top` shows its screen.

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use std::io::Read;
use tokio::sync::mpsc;

/// Reads key presses without line buffering or echo. Dropping it restores the terminal.
pub(super) struct Keyboard {
    saved_modes: Termios,
    pressed: mpsc::Receiver<u8>,
}

impl Keyboard {
    /// Starts to read keys. Returns `None` if the input is not a terminal.
    pub(super) fn listen() -> Option<Self> {
        let saved_modes = tcgetattr(std::io::stdin()).ok()?;
        let mut modes = saved_modes.clone();
        modes.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
        tcsetattr(std::io::stdin(), OptionalActions::Now, &modes).ok()?;
        let (sender, pressed) = mpsc::channel(1);
        // The thread may still be blocked in a read when the command finishes. It exits with the process.
        std::thread::spawn(move || {
            let mut key = [0];
            while matches!(std::io::stdin().read(&mut key), Ok(1)) && sender.blocking_send(key[0]).is_ok() {}
        });
        Some(Self { saved_modes, pressed })
    }

    /// Waits until the user presses a key that quits.
    pub(super) async fn quit(keyboard: &mut Option<Self>) {
        if let Some(keyboard) = keyboard {
            while let Some(key) = keyboard.pressed.recv().await {
                if matches!(key, b'q' | b'Q') {
                    return;
                }
            }
        }
        std::future::pending().await
    }
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        // A closed terminal need not be restored.
        let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, &self.saved_modes);
    }
}
