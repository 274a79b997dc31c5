//! The CPU profile: a timer interrupts running threads, and the signal handler counts their stacks.

use crate::machine::{self, Registers, Walker};
use crate::report::Profile;
use crate::stacks::Table;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// CPU time between two samples, as in Go.
const PERIOD: Duration = Duration::from_millis(10);

struct Sampler {
    walker: Walker,
    counts: Table<i64>,
}

/// The standard library's mutex is a bare futex, so a signal handler may try it and release it.
static SAMPLER: Mutex<Option<Sampler>> = Mutex::new(None);

fn sampler() -> MutexGuard<'static, Option<Sampler>> {
    SAMPLER.lock().unwrap_or_else(PoisonError::into_inner)
}

fn sample(registers: Registers) {
    // The interrupted code may hold the lock.
    if let Ok(Some(Sampler { walker, counts })) = SAMPLER.try_lock().as_deref_mut() {
        let index = counts.index_of(&walker.walk(registers));
        counts.rows[index] += 1;
    }
}

/// A profile that is being recorded. Dropping it stops the timer.
pub struct Recording {
    began: Instant,
    cpu_before: Duration,
}

impl Recording {
    /// Starts to sample all threads.
    ///
    /// # Errors
    /// Another recording runs, or the system does not allow it.
    pub fn start() -> io::Result<Self> {
        let mut sampler = sampler();
        if sampler.is_some() {
            return Err(io::Error::other("cpu profiling already in use"));
        }
        let walker = Walker::new()?;
        machine::interrupt_every(PERIOD, sample)?;
        *sampler = Some(Sampler { walker, counts: Table::new() });
        Ok(Self { began: Instant::now(), cpu_before: machine::cpu_time() })
    }

    /// The samples so far.
    pub fn profile(&self) -> Profile {
        let sampler = sampler();
        let counts = &sampler.as_ref().expect("a recording has its sampler").counts.rows;
        // The kernel merges signals when many threads run, so the samples share the measured time.
        let used_ns = machine::cpu_time().saturating_sub(self.cpu_before).as_nanos() as i64;
        let sample_ns = used_ns / counts.values().sum::<i64>().max(1);
        Profile {
            columns: &[("samples", "count"), ("cpu", "nanoseconds")],
            shown: 1,
            period: (("cpu", "nanoseconds"), PERIOD.as_nanos() as i64),
            duration: self.began.elapsed(),
            samples: counts.iter().map(|(stack, &count)| (*stack, vec![count, count * sample_ns])).collect(),
        }
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        // The same calls worked at the start, and a signal without a sampler does nothing.
        let _ = machine::interrupt_every(Duration::ZERO, sample);
        *sampler() = None;
    }
}
