//! The threads that serve clients. A machine with few processors has one, and a larger machine has several.
//!
//! Each thread has its own tokio runtime, and a connection stays on one thread for its whole life. So results for many
//! callers cost only one wake-up per thread, and a long reply delays only the connections of its own thread. This
//! module assigns connections to threads, and provides per-thread state ([`PerThread`]).

use crate::socket::Socket;
use crate::thread;
use std::cell::Cell;
use std::future::pending;
use std::io;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread::available_parallelism;
use tokio::runtime::{Builder, Handle};

/// Maximum number of client threads. More would not help, because they all pass their commands to the same node, disk
/// and apply threads.
pub const THREADS_MAX: usize = 64;

/// Maximum number of client threads if the flag does not set the number.
const DEFAULT_THREADS_MAX: usize = 8;

/// Maximum size of the blocking thread pool of each client thread except the first.
const BLOCKING_THREADS_MAX: usize = 4;

thread_local! {
    /// Number of this client thread. All other threads have the number 0, like the first client thread, which also runs
    /// the work that belongs to no client.
    static NUMBER: Cell<usize> = const { Cell::new(0) };
}

/// Returns the number of client threads. `configured` is the value of `--quorate-client-threads`, where 0 selects the
/// default.
pub fn count(configured: usize) -> usize {
    match configured {
        0 => count_for(available_parallelism().map_or(1, NonZeroUsize::get)),
        configured => configured.min(THREADS_MAX),
    }
}

/// Returns the default number of client threads. It is half of the processors, because each call also uses the node,
/// disk and apply threads. On two or three processors, a second client thread slows everything down.
fn count_for(processors: usize) -> usize {
    (processors / 2).clamp(1, DEFAULT_THREADS_MAX)
}

/// Returns the number of the current client thread, or 0 on any other thread.
pub fn current_thread_number() -> usize {
    NUMBER.get()
}

/// One value for each client thread. It must be created with the number of all client threads that use it.
#[derive(Debug)]
pub struct PerThread<T>(Box<[Padded<T>]>);

/// A value on cache lines of its own, so that threads which write their own values do not slow each other down.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Padded<T>(T);

impl<T: Default> PerThread<T> {
    pub fn new(threads: usize) -> Self {
        Self((0..threads.max(1)).map(|_| Padded::default()).collect())
    }
}

impl<T> PerThread<T> {
    /// Returns the value of the current thread.
    pub fn own(&self) -> &T {
        self.of(current_thread_number())
    }

    /// Returns the value of the thread with this number.
    pub fn of(&self, number: usize) -> &T {
        &self.0[number].0
    }

    /// Iterates over the values in the order of the thread numbers.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|padded| &padded.0)
    }
}

#[derive(Debug)]
struct ClientThread {
    runtime: Handle,
    /// Number of open connections on this thread.
    connections: AtomicUsize,
}

/// The runtimes of the client threads.
#[derive(Clone, Debug)]
pub struct ClientThreads(Arc<[ClientThread]>);

impl ClientThreads {
    /// Uses the runtime `first` as thread 0, and starts more threads until there are `count`. They run until the
    /// process exits.
    pub fn start(count: usize, first: Handle) -> io::Result<Self> {
        let further = (1..count).map(|number| {
            let runtime =
                Builder::new_current_thread().enable_all().max_blocking_threads(BLOCKING_THREADS_MAX).build()?;
            let handle = runtime.handle().clone();
            thread::spawn(&format!("network-{}", number + 1), move || {
                NUMBER.set(number);
                runtime.block_on(pending::<()>());
            })?;
            Ok(handle)
        });

        let runtimes = std::iter::once(Ok(first)).chain(further);
        let thread = |runtime| ClientThread { runtime, connections: AtomicUsize::new(0) };
        Ok(Self(runtimes.map(|runtime| runtime.map(thread)).collect::<io::Result<_>>()?))
    }

    /// Returns a set that consists only of the current runtime.
    pub fn current_only() -> Self {
        Self([ClientThread { runtime: Handle::current(), connections: AtomicUsize::new(0) }].into())
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Spawns a task on each client thread.
    pub fn spawn_on_each<F: Future<Output = ()> + Send + 'static>(&self, task: impl Fn() -> F) {
        for thread in &*self.0 {
            thread.runtime.spawn(task());
        }
    }

    /// Returns the number of live tasks on all client threads.
    pub fn tasks(&self) -> usize {
        self.0.iter().map(|thread| thread.runtime.metrics().num_alive_tasks()).sum()
    }

    /// Serves a connection that this thread has accepted on the thread with the fewest open connections. `serve` is
    /// called at once, and its future runs on the chosen thread.
    pub fn serve<F>(&self, connection: Socket, serve: impl FnOnce(Socket) -> F) -> io::Result<()>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let number = self.least_busy();
        let ClientThread { runtime, connections } = &self.0[number];

        // Count the connection on the chosen thread until its task ends.
        connections.fetch_add(1, Relaxed);
        let open = scopeguard::guard(self.clone(), move |threads| {
            threads.0[number].connections.fetch_sub(1, Relaxed);
        });

        let is_current_thread = number == current_thread_number();
        let serving = serve(if is_current_thread { connection } else { connection.moved_to(runtime)? });
        runtime.spawn(async move {
            serving.await;
            drop(open);
        });
        Ok(())
    }

    /// Returns the number of the thread with the fewest open connections.
    fn least_busy(&self) -> usize {
        let fewest = self.0.iter().enumerate().min_by_key(|(_, thread)| thread.connections.load(Relaxed));
        fewest.map_or(0, |(number, _)| number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashMap;
    use std::thread::ThreadId;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::mpsc;

    #[test]
    fn few_processors_have_one_thread_for_clients() {
        let counts = [1, 2, 3, 4, 8, 16, 128].map(count_for);
        assert_eq!(counts, [1, 1, 1, 2, 4, 8, 8]);
        assert_eq!([1, 3, usize::MAX].map(count), [1, 3, THREADS_MAX], "as asked");
    }

    #[tokio::test]
    async fn connections_are_spread_and_stay_where_they_are() {
        const THREADS: usize = 3;
        let threads = ClientThreads::start(THREADS, Handle::current()).expect("threads");
        let own = Arc::new(PerThread::<AtomicUsize>::new(THREADS));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound");
        let (reports, mut served) = mpsc::unbounded_channel::<(usize, ThreadId)>();

        let mut clients = Vec::new();
        for _ in 0..2 * THREADS {
            clients.push(TcpStream::connect(address).await.expect("listening"));
            let (accepted, _) = listener.accept().await.expect("a client");
            let (reports, own) = (reports.clone(), own.clone());
            let serve = |mut socket: Socket| async move {
                while let Ok(byte) = socket.read_u8().await {
                    own.own().fetch_add(1, Relaxed);
                    let _ = reports.send((current_thread_number(), std::thread::current().id()));
                    socket.write_u8(byte + 1).await.expect("connected");
                }
            };
            threads.serve(Socket::Tcp(accepted), serve).expect("served");
        }

        for round in 0..2 {
            for client in &mut clients {
                client.write_u8(round).await.expect("connected");
                assert_eq!(client.read_u8().await.expect("answered"), round + 1);
            }
        }

        let mut bytes = HashMap::<(usize, ThreadId), usize>::new();
        for _ in 0..4 * THREADS {
            *bytes.entry(served.recv().await.expect("told")).or_default() += 1;
        }
        assert_eq!(bytes.len(), THREADS, "a number is a thread: {bytes:?}");
        assert!(bytes.values().all(|&bytes| bytes == 4), "two connections each: {bytes:?}");
        assert!(own.iter().all(|bytes| bytes.load(Relaxed) == 4));

        drop(clients.swap_remove(1));
        while threads.0[1].connections.load(Relaxed) == 2 {
            tokio::task::yield_now().await;
        }
        assert_eq!(threads.least_busy(), 1, "where the fewest are");
    }
}
