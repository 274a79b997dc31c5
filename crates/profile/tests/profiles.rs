//! Profiles of this test's own process, whose use of memory and CPU is known.

use quorate_profile::heap::{self, Sampled, Shown};
use quorate_profile::{Profile, cpu};
use std::alloc::System;
use std::backtrace::Backtrace;
use std::hint::black_box;
use std::time::{Duration, Instant};

#[global_allocator]
static ALLOCATOR: Sampled<System> = Sampled(System);

/// The sum of a column over the stacks that hold a function.
fn total(profile: &Profile, column: &str, function: &str) -> i64 {
    let text = profile.to_text();
    let words = text.split("\n\n").filter(|stack| stack.contains(function)).flat_map(str::split_whitespace);
    words.filter_map(|word| word.strip_prefix(column)?.strip_prefix('=')?.parse::<i64>().ok()).sum()
}

#[inline(never)]
fn hoard(blocks: usize, bytes: usize) -> Vec<Vec<u8>> {
    let grown = |_| {
        let mut block = black_box(Vec::with_capacity(bytes / 2));
        block.reserve_exact(bytes);
        block
    };
    black_box((0..blocks).map(grown).collect())
}

#[test]
fn the_heap_profile_estimates_memory_and_sees_it_freed_by_another_thread() {
    const BYTES: usize = 512 << 20;
    heap::start().unwrap();
    for size in [16 << 10, 512 << 10, 64 << 20] {
        let before = heap::profile(Shown::Allocated).unwrap();
        let held = std::thread::spawn(move || hoard(BYTES / size, size)).join().unwrap();
        let change = heap::profile(Shown::Allocated).unwrap().since(&before, Duration::ZERO);
        let share = |column| total(&change, column, "profiles::hoard") as f64 / BYTES as f64;
        // With a thousand samples these bounds are six standard deviations away.
        assert!((0.8..1.2).contains(&share("inuse_space")), "{size}: {}", change.to_text());
        assert!((1.25..1.75).contains(&share("alloc_space")), "{size}: {}", change.to_text());
        drop(held);
        assert_eq!(total(&heap::profile(Shown::InUse).unwrap(), "inuse_space", "profiles::hoard"), 0);
    }
}

/// Spends its time where a careless signal handler deadlocks: in the allocator, the heap sampler and the system's unwinder.
#[inline(never)]
fn churn() {
    for _ in 0..2_000 {
        drop(black_box((Vec::<u8>::with_capacity(1 << 20), Backtrace::force_capture())));
    }
}

#[test]
fn the_cpu_profile_finds_busy_threads_and_one_runs_at_a_time() {
    heap::start().unwrap();
    let recording = cpu::Recording::start().unwrap();
    assert!(cpu::Recording::start().is_err());
    let deadline = Instant::now() + Duration::from_secs(60);
    while total(&recording.profile(), "samples", "profiles::churn") < 100 {
        assert!(Instant::now() < deadline, "{}", recording.profile().to_text());
        let threads = [(); 4].map(|()| std::thread::Builder::new().name("busy".to_owned()).spawn(churn).unwrap());
        threads.into_iter().for_each(|thread| thread.join().unwrap());
    }
    assert!(total(&recording.profile(), "cpu", "thread=busy") > 500_000_000);
    drop(recording);
    assert_eq!(total(&cpu::Recording::start().unwrap().profile(), "samples", "profiles::churn"), 0);
}
