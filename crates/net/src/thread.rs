//! Starts named threads, with normal or low priority, and decides what a panic does.

use std::panic::PanicHookInfo;
use tokio::sync::oneshot;

/// The name of the threads whose panics become errors. Libraries that may panic on outside input run on them.
pub const CONTAINED: &str = "contained";

/// Makes a panic call `report` and abort the process, so that no thread continues with broken state. Threads named
/// [`CONTAINED`] are exempt.
pub fn abort_on_panic(report: impl Fn(&PanicHookInfo<'_>) + Send + Sync + 'static) {
    std::panic::set_hook(Box::new(move |panic| {
        if std::thread::current().name() != Some(CONTAINED) {
            report(panic);
            std::process::abort();
        }
    }));
}

/// Starts a named thread.
pub fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> std::io::Result<std::thread::JoinHandle<()>> {
    std::thread::Builder::new().name(name.to_owned()).spawn(body)
}

/// The nice value that a low-priority thread adds. It then gets a third of the CPU time of a normal thread while both are
/// busy.
#[cfg(target_os = "linux")]
const NICE_INCREMENT: i32 = 5;

/// Runs long work on a new thread with a low CPU priority, which the threads that it starts inherit. The receiver gets
/// the result, or an error if the work panicked.
pub fn spawn_low_priority<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> std::io::Result<oneshot::Receiver<T>> {
    let (sender, receiver) = oneshot::channel();
    spawn(name, move || {
        // On Linux this affects only the calling thread. Elsewhere it would affect the whole process. A failure is harmless.
        #[cfg(target_os = "linux")]
        let _ = rustix::process::nice(NICE_INCREMENT);
        let _ = sender.send(work());
    })?;
    Ok(receiver)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn long_work_gives_way_and_its_panic_is_told() {
        let niceness = || rustix::process::getpriority_process(None).expect("a priority");
        let before = niceness();
        let behind = spawn_low_priority("test", niceness).unwrap().blocking_recv().unwrap();
        assert_eq!((behind, niceness()), ((before + NICE_INCREMENT).min(19), before));
        assert!(spawn_low_priority("test", || panic!("on purpose")).unwrap().blocking_recv().is_err());
    }
}
