//! Hashes and checks passwords on dedicated threads, because bcrypt is slow by design.
//!
//! [`PasswordQueue`] decides which check is next. There are at most half as many threads as processors, so that an overload of
//! logins starves neither consensus nor other calls. The threads have normal priority, so that logins still get CPU time on
//! a busy machine.

use crate::auth::login_cache::LoginCache;
use crate::auth::password_queue::{PasswordQueue, Requester};
use crate::auth::single_flight::{InFlightChecks, JoinResult};
use parking_lot::{Condvar, Mutex};
use quorate_net::grpc::failure::TOO_MANY_REQUESTS;
use quorate_net::grpc::status::{Code, Status};
use quorate_net::memory::NO_CONNECTION;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::oneshot;

/// Maximum number of passwords that wait to be hashed or checked. More are refused.
const WAITING_MAX: usize = 1_024;

/// Maximum number of hashing threads.
const THREADS_MAX: usize = 4;

/// The costs that bcrypt allows.
const COSTS: std::ops::RangeInclusive<u32> = 4..=31;

/// The cost that is used if `--bcrypt-cost` is out of range.
const COST_DEFAULT: u32 = 10;

/// Maximum length of a new password, in bytes. bcrypt ignores any further bytes.
const PASSWORD_BYTES_MAX: usize = 72;

/// The reason why a password could not be hashed or checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PasswordError {
    /// The password is longer than bcrypt supports.
    #[error("bcrypt: password length exceeds 72 bytes")]
    TooLong,
    /// The queue is full.
    #[error("etcdserver: too many requests")]
    Full,
    /// The random source or a thread failed.
    #[error("quorate: a password could not be hashed")]
    Failed,
}

impl From<PasswordError> for Status {
    fn from(error: PasswordError) -> Self {
        match error {
            PasswordError::TooLong => Self::new(Code::Unknown, error.to_string()),
            PasswordError::Full => TOO_MANY_REQUESTS,
            PasswordError::Failed => Self::new(Code::Internal, error.to_string()),
        }
    }
}

type Job = Box<dyn FnOnce() + Send>;

/// The job queue that the hashing threads share.
struct Queue {
    /// `None` after the service has stopped.
    jobs: Mutex<Option<PasswordQueue<Job>>>,
    job_added: Condvar,
}

impl fmt::Debug for Queue {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Queue").finish_non_exhaustive()
    }
}

impl Queue {
    fn new(waiting_max: usize) -> Arc<Self> {
        Arc::new(Self { jobs: Mutex::new(Some(PasswordQueue::new(waiting_max))), job_added: Condvar::new() })
    }

    /// Queues a job. If the queue is full, one job is dropped, and its caller sees a closed channel.
    fn push(&self, requester: Requester, work: Job) {
        let refused = self.jobs.lock().as_mut().and_then(|jobs| jobs.push(requester, work));
        self.job_added.notify_one();
        drop(refused);
    }

    /// Runs jobs until the service stops.
    fn run(&self) {
        while let Some(work) = self.next() {
            work();
        }
    }

    fn next(&self) -> Option<Job> {
        let mut jobs = self.jobs.lock();
        loop {
            match jobs.as_mut()?.pop() {
                Some(work) => return Some(work),
                None => self.job_added.wait(&mut jobs),
            }
        }
    }
}

/// The password service.
#[derive(Debug)]
pub struct Passwords {
    cost: u32,
    queue: Arc<Queue>,
    logins: Arc<Mutex<LoginCache>>,
    checks: InFlightChecks,
}

/// Returns a hash of the given cost that matches no known password. The password of an unknown user is checked against it, so
/// that the response time does not reveal which users exist.
fn dummy_hash(cost: u32) -> String {
    format!("$2a${cost:02}$abcdefghijklmnopqrstuuABCDEFGHIJKLMNOPQRSTUVWXYZ01342")
}

/// Returns the number of hashing threads. The other processors stay free for the rest of the server.
fn threads(processors: usize) -> usize {
    (processors / 2).clamp(1, THREADS_MAX)
}

impl Passwords {
    /// Starts the threads.
    pub fn start(cost: u64) -> io::Result<Self> {
        let cost = u32::try_from(cost).ok().filter(|cost| COSTS.contains(cost)).unwrap_or_else(|| {
            tracing::warn!(
                "given-cost" = cost,
                "default-cost" = COST_DEFAULT,
                "use default bcrypt cost instead of the invalid given cost"
            );
            COST_DEFAULT
        });

        let queue = Queue::new(WAITING_MAX);
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        for number in 0..threads(processors) {
            let queue = queue.clone();
            std::thread::Builder::new().name(format!("passwords-{number}")).spawn(move || queue.run())?;
        }

        let logins = Arc::new(Mutex::new(LoginCache::new(rand::random())));
        Ok(Self { cost, queue, logins, checks: InFlightChecks::default() })
    }

    /// Checks that a new password is not too long.
    pub fn check_length(password: &str) -> Result<(), PasswordError> {
        if password.len() > PASSWORD_BYTES_MAX { Err(PasswordError::TooLong) } else { Ok(()) }
    }

    /// Hashes a password, as etcd would.
    pub async fn hash(&self, password: String) -> Result<String, PasswordError> {
        Self::check_length(&password)?;
        let cost = self.cost;
        let (sender, receiver) = oneshot::channel();
        // All hashing jobs are queued under the empty name, which no user has.
        let requester = Requester { user: Some("".into()), connection: NO_CONNECTION };
        let work = move || {
            // Skip the work if the caller was cancelled.
            if sender.is_closed() {
                return;
            }
            let hashed = bcrypt::hash_with_result(zeroize_on_drop(password).as_bytes(), cost);
            let hashed = hashed.map(|parts| parts.format_for_version(bcrypt::Version::TwoA));
            let _ = sender.send(hashed.map_err(|_| PasswordError::Failed));
        };
        self.queue.push(requester, Box::new(work));
        receiver.await.unwrap_or(Err(PasswordError::Full))
    }

    /// Returns whether a password matches a bcrypt hash. `hash` is `None` for an unknown user; the result is then false, and
    /// takes equally long. Concurrent calls with the same name, hash and password share one check. `connection` is the number of
    /// the caller's connection.
    pub async fn verify(
        &self,
        connection: u32,
        name: &str,
        hash: Option<&[u8]>,
        password: String,
    ) -> Result<bool, PasswordError> {
        let password = zeroize_on_drop(password);
        let check_key = {
            let mut logins = self.logins.lock();
            if let Some(hash) = hash
                && logins.contains(name, hash, password.as_bytes(), Instant::now())
            {
                return Ok(true);
            }
            logins.check_key(name, hash, password.as_bytes())
        };

        let (sender, receiver) = oneshot::channel();
        let mut check = match self.checks.join(check_key, sender) {
            JoinResult::Started(check) => check,
            JoinResult::Joined => return receiver.await.map_err(|_| PasswordError::Full),
            JoinResult::Full => return Err(PasswordError::Full),
        };

        let requester = Requester { user: hash.map(|_| name.into()), connection };
        let name = name.to_owned();
        let hash = hash.map(<[u8]>::to_vec);
        let dummy_hash = dummy_hash(self.cost);
        let (logins, queue) = (self.logins.clone(), self.queue.clone());
        let work = move || {
            if !check.has_waiters() {
                return;
            }
            let text = hash.as_deref().and_then(|hash| std::str::from_utf8(hash).ok());
            let is_text = text.is_some();
            let matches = bcrypt::verify(password.as_bytes(), text.unwrap_or(&dummy_hash)).unwrap_or(false);
            match hash {
                Some(hash) if matches && is_text => {
                    logins.lock().insert(&name, &hash, password.as_bytes(), Instant::now());
                    check.complete(true);
                }
                // An existing user's queue may be shorter than the one that all unknown users share. So a failed check waits in
                // both, and the response time does not reveal which users exist.
                Some(_) => queue.push(Requester { user: None, connection }, Box::new(move || check.complete(false))),
                None => check.complete(false),
            }
        };
        self.queue.push(requester, Box::new(work));
        receiver.await.map_err(|_| PasswordError::Full)
    }
}

impl Drop for Passwords {
    fn drop(&mut self) {
        drop(self.queue.jobs.lock().take());
        self.queue.job_added.notify_all();
    }
}

/// A password that is overwritten with zeros when it is dropped. It holds only the bytes that bcrypt uses.
struct ZeroizedPassword(Vec<u8>);

fn zeroize_on_drop(password: String) -> ZeroizedPassword {
    let whole = ZeroizedPassword(password.into_bytes());
    if whole.0.len() <= PASSWORD_BYTES_MAX {
        return whole;
    }
    // Truncate the password, so that a queued job is small however much the client has sent.
    ZeroizedPassword(whole.0[..PASSWORD_BYTES_MAX].to_vec())
}

impl ZeroizedPassword {
    fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for ZeroizedPassword {
    fn drop(&mut self) {
        self.0.fill(0);
        std::hint::black_box(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::task::unconstrained;

    /// Returns a service without threads. The test runs the jobs itself.
    fn idle(queue: &Arc<Queue>) -> Passwords {
        let logins = Arc::new(Mutex::new(LoginCache::new([0; 32])));
        Passwords { cost: 4, queue: queue.clone(), logins, checks: InFlightChecks::default() }
    }

    fn next(queue: &Queue) -> Option<Job> {
        queue.jobs.lock().as_mut()?.pop()
    }

    fn block_on<F: Future>(future: F) -> F::Output {
        tokio::runtime::Builder::new_current_thread().build().expect("a runtime").block_on(future)
    }

    #[test]
    fn a_hash_is_as_etcds_and_fits_its_password_only() {
        let passwords = Passwords::start(4).unwrap();
        block_on(async {
            let hash = passwords.hash("p\u{e4}ss".to_owned()).await.unwrap();
            assert!(hash.starts_with("$2a$04$") && hash.len() == 60, "{hash}");
            let hash = hash.as_bytes();
            assert_eq!(passwords.verify(1, "user", Some(hash), "p\u{e4}ss".to_owned()).await, Ok(true));
            assert_eq!(passwords.verify(1, "user", Some(hash), "p\u{e4}ss".to_owned()).await, Ok(true), "remembered");
            assert_eq!(passwords.verify(1, "user", Some(hash), "pass".to_owned()).await, Ok(false));
            assert_eq!(passwords.verify(1, "nobody", None, "p\u{e4}ss".to_owned()).await, Ok(false));
            assert_eq!(passwords.verify(1, "user", Some(b"no hash"), "x".to_owned()).await, Ok(false));
            assert_eq!(passwords.verify(1, "user", Some(b"\xff"), "x".to_owned()).await, Ok(false));
        });
    }

    #[test]
    fn hashing_uses_half_of_the_processors_at_normal_priority() {
        assert_eq!([1, 2, 3, 4, 8, 64].map(threads), [1, 1, 1, 2, 4, 4]);
        // Returns the priority of the calling thread.
        let niceness = || rustix::process::getpriority_process(None).expect("a priority");
        let passwords = Passwords::start(4).unwrap();
        let (sender, receiver) = std::sync::mpsc::channel();
        let work = Box::new(move || sender.send(niceness()).expect("somebody listens"));
        passwords.queue.push(Requester { user: None, connection: 1 }, work);
        assert_eq!(receiver.recv(), Ok(niceness()));
    }

    #[test]
    fn what_another_library_hashed_is_verified() {
        // libxcrypt's, of "rootpw".
        let passwords = Passwords::start(4).unwrap();
        let hash = FOREIGN_HASH.as_bytes();
        assert_eq!(block_on(passwords.verify(1, "root", Some(hash), "rootpw".to_owned())), Ok(true));
        assert_eq!(block_on(passwords.verify(1, "root", Some(hash), "rootpx".to_owned())), Ok(false));
    }

    const FOREIGN_HASH: &str = "$2a$04$abcdefghijklmnopqrstuu3ymjToNpY3HIoI9.gZb.bImrUTZHUmy";

    #[test]
    fn a_password_over_72_bytes_is_refused() {
        let passwords = Passwords::start(4).unwrap();
        block_on(async {
            assert_eq!(passwords.hash("x".repeat(73)).await, Err(PasswordError::TooLong));
            let hash = passwords.hash("x".repeat(72)).await.unwrap();
            assert_eq!(passwords.verify(1, "user", Some(hash.as_bytes()), "x".repeat(72)).await, Ok(true));
            assert_eq!(passwords.verify(1, "user", Some(hash.as_bytes()), "x".repeat(71)).await, Ok(false));
        });
    }

    #[test]
    fn the_dummy_hash_is_well_formed() {
        for cost in [4, 10] {
            let parts: bcrypt::HashParts = dummy_hash(cost).parse().expect("a hash");
            assert_eq!(parts.get_cost(), cost);
        }
    }

    #[test]
    fn an_invalid_cost_becomes_etcds_default() {
        for cost in [0, 3, 32, u64::MAX] {
            assert_eq!(Passwords::start(cost).unwrap().cost, COST_DEFAULT);
        }
        assert_eq!(Passwords::start(31).unwrap().cost, 31);
    }

    /// As after a restart, when all clients of one user come back at once.
    #[test]
    fn ten_thousand_log_ins_of_one_user_at_a_time_are_one_check() {
        let queue = Queue::new(1);
        let passwords = idle(&queue);
        let hash = FOREIGN_HASH.as_bytes();
        let (outcomes, ()) = block_on(async {
            let log_ins = (0..10_000).map(|_| passwords.verify(1, "root", Some(hash), "rootpw".to_owned()));
            let work = async { queue.next().expect("one check")() };
            futures::future::join(futures::future::join_all(log_ins), work).await
        });
        assert!(outcomes.iter().all(|outcome| *outcome == Ok(true)));
        assert!(next(&queue).is_none(), "nothing else was queued");
    }

    #[test]
    fn a_queued_password_is_truncated_to_72_bytes() {
        assert_eq!(zeroize_on_drop("x".repeat(1 << 20)).0.capacity(), PASSWORD_BYTES_MAX);
    }

    #[test]
    fn a_full_queue_refuses_the_newest_check_of_the_busiest_connection() {
        let queue = Queue::new(2);
        let passwords = idle(&queue);
        block_on(async {
            let verify =
                |connection, text: &str| Box::pin(passwords.verify(connection, "nobody", None, text.to_owned()));
            let (mut first, mut second, mut third) = (verify(1, "a"), verify(1, "b"), verify(2, "c"));
            assert!(futures::poll!(first.as_mut()).is_pending() && futures::poll!(second.as_mut()).is_pending());
            assert!(futures::poll!(third.as_mut()).is_pending());
            assert_eq!(second.await, Err(PasswordError::Full));
            let hashed = passwords.hash("y".to_owned());
            let work = async { std::iter::from_fn(|| next(&queue)).for_each(|work| work()) };
            let (hashed, ()) = futures::future::join(hashed, work).await;
            assert!(hashed.is_ok());
        });
    }

    /// A correct login arrives while a thousand wrong ones wait. It is among the next checks, whichever user the wrong logins
    /// name.
    #[test]
    fn failed_logins_do_not_delay_a_correct_one() {
        let hash = FOREIGN_HASH.as_bytes();
        for (flooded, known) in [("nobody", None), ("other", Some(hash)), ("root", Some(hash))] {
            let queue = Queue::new(WAITING_MAX);
            let passwords = idle(&queue);
            block_on(async {
                let wrong = |number: usize| Box::pin(passwords.verify(1, flooded, known, number.to_string()));
                let mut flood: Vec<_> = (0..2 * WAITING_MAX).map(wrong).collect();
                for log_in in &mut flood {
                    // Those beyond the bound are refused.
                    let _ = futures::poll!(log_in.as_mut());
                }
                let mut right = Box::pin(passwords.verify(2, "root", Some(hash), "rootpw".to_owned()));
                let mut checks = 0;
                // Not bound by the task's budget, which the flood used up.
                while futures::poll!(unconstrained(right.as_mut())).is_pending() {
                    next(&queue).expect("a check")();
                    checks += 1;
                }
                assert!(checks <= 3, "{checks} checks, with a flood for {flooded}");
            });
        }
    }
}
