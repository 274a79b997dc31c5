//! Hashes and checks passwords on dedicated threads, because bcrypt is slow by design.
//!
//! [`Lines`] decides which check is next. There are at most half as many threads as processors, so that an overload of
//! logins starves neither consensus nor other calls. The threads have normal priority, so that logins still get CPU time on
//! a busy machine.

use crate::auth::checks::{Checks, Joined};
use crate::auth::lines::{Asker, Lines};
use crate::auth::logins::Logins;
use parking_lot::{Condvar, Mutex};
use quorate_net::grpc::failure::TOO_MANY_REQUESTS;
use quorate_net::grpc::status::{Code, Status};
use quorate_net::load::NO_CONNECTION;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::oneshot;

/// Passwords that wait to be hashed or checked at the most; more are refused.
const WAITING_MAX: usize = 1_024;

/// Threads at the most.
const THREADS_MAX: usize = 4;

/// The costs that bcrypt allows.
const COSTS: std::ops::RangeInclusive<u32> = 4..=31;

/// What `--bcrypt-cost` becomes when it is none of them.
const COST_DEFAULT: u32 = 10;

/// The longest password that can be set, bytes; bcrypt looks at no more.
const PASSWORD_BYTES_MAX: usize = 72;

/// Why there is no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PasswordError {
    /// More than bcrypt looks at.
    #[error("bcrypt: password length exceeds 72 bytes")]
    TooLong,
    /// Too many wait.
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

type Work = Box<dyn FnOnce() + Send>;

/// What the threads have to do.
struct Queue {
    /// `None`: the service ended.
    lines: Mutex<Option<Lines<Work>>>,
    came: Condvar,
}

impl fmt::Debug for Queue {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Queue").finish_non_exhaustive()
    }
}

impl Queue {
    fn new(waiting_max: usize) -> Arc<Self> {
        Arc::new(Self { lines: Mutex::new(Some(Lines::new(waiting_max))), came: Condvar::new() })
    }

    /// Lines up. Whoever is refused for it hears that by its answer, which is dropped.
    fn push(&self, asker: Asker, work: Work) {
        let refused = self.lines.lock().as_mut().and_then(|lines| lines.push(asker, work));
        self.came.notify_one();
        drop(refused);
    }

    /// Does all that comes, until the service ends.
    fn run(&self) {
        while let Some(work) = self.next() {
            work();
        }
    }

    fn next(&self) -> Option<Work> {
        let mut lines = self.lines.lock();
        loop {
            match lines.as_mut()?.pop() {
                Some(work) => return Some(work),
                None => self.came.wait(&mut lines),
            }
        }
    }
}

/// The password service.
#[derive(Debug)]
pub struct Passwords {
    cost: u32,
    queue: Arc<Queue>,
    logins: Arc<Mutex<Logins>>,
    checks: Checks,
}

/// A hash of nothing that anybody knows, of a cost: what the password of an unknown user is compared with, so that the
/// time of the answer does not tell who exists.
fn decoy(cost: u32) -> String {
    format!("$2a${cost:02}$abcdefghijklmnopqrstuuABCDEFGHIJKLMNOPQRSTUVWXYZ01342")
}

/// How many passwords are hashed at a time: the other processors are left to everything else.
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
        let logins = Arc::new(Mutex::new(Logins::new(rand::random())));
        Ok(Self { cost, queue, logins, checks: Checks::default() })
    }

    /// Whether a password can be set, as far as its length decides.
    pub fn check_length(password: &str) -> Result<(), PasswordError> {
        if password.len() > PASSWORD_BYTES_MAX { Err(PasswordError::TooLong) } else { Ok(()) }
    }

    /// Hashes a password, as etcd would.
    pub async fn hash(&self, password: String) -> Result<String, PasswordError> {
        Self::check_length(&password)?;
        let cost = self.cost;
        let (answer, answered) = oneshot::channel();
        // A line for whoever administers users: none of them has an empty name.
        let asker = Asker { user: Some("".into()), connection: NO_CONNECTION };
        let work = move || {
            // Nobody waits any more: the work would be for nothing.
            if answer.is_closed() {
                return;
            }
            let hashed = bcrypt::hash_with_result(wiped(password).as_bytes(), cost);
            let hashed = hashed.map(|parts| parts.format_for_version(bcrypt::Version::TwoA));
            let _ = answer.send(hashed.map_err(|_| PasswordError::Failed));
        };
        self.queue.push(asker, Box::new(work));
        answered.await.unwrap_or(Err(PasswordError::Full))
    }

    /// Whether a password is the one of a bcrypt hash. Without a hash (nobody of that name) the answer is no, and takes
    /// as long. Who asks the same while it is checked waits for that check. `connection`: the number of the one that asks.
    pub async fn verify(
        &self,
        connection: u32,
        name: &str,
        hash: Option<&[u8]>,
        password: String,
    ) -> Result<bool, PasswordError> {
        let password = wiped(password);
        let question = {
            let mut logins = self.logins.lock();
            if let Some(hash) = hash
                && logins.knows(name, hash, password.as_bytes(), Instant::now())
            {
                return Ok(true);
            }
            logins.question(name, hash, password.as_bytes())
        };
        let (answer, answered) = oneshot::channel();
        let mut check = match self.checks.join(question, answer) {
            Joined::Leads(check) => check,
            Joined::Follows => return answered.await.map_err(|_| PasswordError::Full),
            Joined::Full => return Err(PasswordError::Full),
        };
        let asker = Asker { user: hash.map(|_| name.into()), connection };
        let name = name.to_owned();
        let hash = hash.map(<[u8]>::to_vec);
        let decoy = decoy(self.cost);
        let (logins, queue) = (self.logins.clone(), self.queue.clone());
        let work = move || {
            if !check.is_wanted() {
                return;
            }
            let text = hash.as_deref().and_then(|hash| std::str::from_utf8(hash).ok());
            let is_text = text.is_some();
            let matches = bcrypt::verify(password.as_bytes(), text.unwrap_or(&decoy)).unwrap_or(false);
            match hash {
                Some(hash) if matches && is_text => {
                    logins.lock().remember(&name, &hash, password.as_bytes(), Instant::now());
                    check.conclude(true);
                }
                // A user's turn comes sooner than nobody's. So that it does not tell who exists, a refusal waits for both.
                Some(_) => queue.push(Asker { user: None, connection }, Box::new(move || check.conclude(false))),
                None => check.conclude(false),
            }
        };
        self.queue.push(asker, Box::new(work));
        answered.await.map_err(|_| PasswordError::Full)
    }
}

impl Drop for Passwords {
    fn drop(&mut self) {
        drop(self.queue.lines.lock().take());
        self.queue.came.notify_all();
    }
}

/// A password that is overwritten when it is dropped: as much of it as bcrypt looks at.
struct Wiped(Vec<u8>);

fn wiped(password: String) -> Wiped {
    let whole = Wiped(password.into_bytes());
    if whole.0.len() <= PASSWORD_BYTES_MAX {
        return whole;
    }
    // What waits in the queue is small, however much a caller sent.
    Wiped(whole.0[..PASSWORD_BYTES_MAX].to_vec())
}

impl Wiped {
    fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Wiped {
    fn drop(&mut self) {
        self.0.fill(0);
        std::hint::black_box(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::task::unconstrained;

    /// Passwords that nobody checks but the test.
    fn idle(queue: &Arc<Queue>) -> Passwords {
        let logins = Arc::new(Mutex::new(Logins::new([0; 32])));
        Passwords { cost: 4, queue: queue.clone(), logins, checks: Checks::default() }
    }

    fn next(queue: &Queue) -> Option<Work> {
        queue.lines.lock().as_mut()?.pop()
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
    fn hashing_leaves_processors_and_yields_to_nobody() {
        assert_eq!([1, 2, 3, 4, 8, 64].map(threads), [1, 1, 1, 2, 4, 4]);
        // Of the thread that asks.
        let niceness = || rustix::process::getpriority_process(None).expect("a priority");
        let passwords = Passwords::start(4).unwrap();
        let (tell, told) = std::sync::mpsc::channel();
        let work = Box::new(move || tell.send(niceness()).expect("somebody listens"));
        passwords.queue.push(Asker { user: None, connection: 1 }, work);
        assert_eq!(told.recv(), Ok(niceness()));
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
    fn bcrypts_bound_is_told() {
        let passwords = Passwords::start(4).unwrap();
        block_on(async {
            assert_eq!(passwords.hash("x".repeat(73)).await, Err(PasswordError::TooLong));
            let hash = passwords.hash("x".repeat(72)).await.unwrap();
            assert_eq!(passwords.verify(1, "user", Some(hash.as_bytes()), "x".repeat(72)).await, Ok(true));
            assert_eq!(passwords.verify(1, "user", Some(hash.as_bytes()), "x".repeat(71)).await, Ok(false));
        });
    }

    #[test]
    fn the_decoy_is_a_hash() {
        for cost in [4, 10] {
            let parts: bcrypt::HashParts = decoy(cost).parse().expect("a hash");
            assert_eq!(parts.get_cost(), cost);
        }
    }

    #[test]
    fn costs_that_bcrypt_has_not_become_etcds_default() {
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
    fn what_bcrypt_does_not_look_at_does_not_wait() {
        assert_eq!(wiped("x".repeat(1 << 20)).0.capacity(), PASSWORD_BYTES_MAX);
    }

    #[test]
    fn a_full_queue_refuses_the_newest_of_the_longest_line() {
        let queue = Queue::new(2);
        let passwords = idle(&queue);
        block_on(async {
            let ask = |connection, text: &str| Box::pin(passwords.verify(connection, "nobody", None, text.to_owned()));
            let (mut first, mut second, mut third) = (ask(1, "a"), ask(1, "b"), ask(2, "c"));
            assert!(futures::poll!(first.as_mut()).is_pending() && futures::poll!(second.as_mut()).is_pending());
            assert!(futures::poll!(third.as_mut()).is_pending());
            assert_eq!(second.await, Err(PasswordError::Full));
            let hashed = passwords.hash("y".to_owned());
            let work = async { std::iter::from_fn(|| next(&queue)).for_each(|work| work()) };
            let (hashed, ()) = futures::future::join(hashed, work).await;
            assert!(hashed.is_ok());
        });
    }

    /// A thousand wrong logins wait when somebody comes whose password is right. Its check is among the next ones, by whomever
    /// the others were asked for.
    #[test]
    fn wrong_log_ins_push_nobody_back() {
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
