//! The heap profile: an allocator that notes the stack of about one allocation in every 512 KiB, and sees when it is freed.
//!
//! Invariant: no code allocates or frees while it holds the sampler's lock, because the allocator takes that lock.

use crate::machine::{Registers, Walker};
use crate::report::Profile;
use crate::stacks::{STACKS_MAX, Table};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

/// Mean number of allocated bytes between two samples, as in Go.
const PERIOD_BYTES: usize = 512 << 10;
/// Slots in which one address can be.
const WAYS: usize = 8;
/// Sampled allocations that can be alive. A heap of 16 GiB fills a quarter of the slots.
const SLOTS: usize = 1 << 17;

static IS_ON: AtomicBool = AtomicBool::new(false);
static SAMPLER: OnceLock<Mutex<Sampler>> = OnceLock::new();
/// Addresses of sampled allocations. Every `dealloc` looks here, so reading takes no lock.
static ALIVE: [AtomicUsize; SLOTS] = [const { AtomicUsize::new(0) }; SLOTS];

thread_local! {
    /// Bytes that this thread allocates before its next sample. Zero: no distance is drawn yet.
    static BYTES_LEFT: Cell<usize> = const { Cell::new(0) };
}

struct Sampler {
    walker: Walker,
    random: StdRng,
    usage: Table<Usage>,
    /// The row of each allocation in [`ALIVE`].
    rows: Vec<u32>,
}

/// Estimated objects and bytes of one stack.
#[derive(Clone, Copy, Default)]
struct Usage {
    allocated: [i64; 2],
    in_use: [i64; 2],
}

fn sampler() -> Option<MutexGuard<'static, Sampler>> {
    Some(SAMPLER.get()?.lock().unwrap_or_else(PoisonError::into_inner))
}

/// Starts sampling, for the rest of the process. [`Sampled`] must be the global allocator.
///
/// # Errors
/// The system does not allow stacks to be walked.
pub fn start() -> io::Result<()> {
    let (walker, random) = (Walker::new()?, StdRng::from_rng(&mut rand::rng()));
    SAMPLER.get_or_init(|| Mutex::new(Sampler { walker, random, usage: Table::new(), rows: vec![0; SLOTS] }));
    IS_ON.store(true, Relaxed);
    Ok(())
}

/// The figure that pprof shows unless the user chooses another. A profile holds both.
#[derive(Clone, Copy, Debug)]
pub enum Shown {
    /// Bytes that were allocated since [`start`].
    Allocated = 1,
    /// Those of them that are not freed.
    InUse = 3,
}

/// The heap at this moment; `None` unless [`start`] succeeded.
pub fn profile(shown: Shown) -> Option<Profile> {
    let mut rows = Vec::new();
    without_samples(|| rows.reserve_exact(STACKS_MAX));
    rows.extend(sampler()?.usage.rows.iter().map(|(stack, usage)| (*stack, *usage)));
    let samples = rows.iter().map(|(stack, usage)| (*stack, [usage.allocated, usage.in_use].concat()));
    Some(Profile {
        columns: &[
            ("alloc_objects", "count"),
            ("alloc_space", "bytes"),
            ("inuse_objects", "count"),
            ("inuse_space", "bytes"),
        ],
        shown: shown as usize,
        period: (("space", "bytes"), PERIOD_BYTES as i64),
        duration: Duration::ZERO,
        samples: without_samples(|| samples.collect()),
    })
}

/// Keeps the memory of a profile out of the profile.
fn without_samples<T>(work: impl FnOnce() -> T) -> T {
    let left = BYTES_LEFT.replace(usize::MAX);
    let result = work();
    BYTES_LEFT.set(left);
    result
}

/// Adds (`sign` 1) or removes (-1) all the allocations that a sample of this size stands for.
fn count(sum: &mut [i64; 2], bytes: usize, sign: i64) {
    let chance = -(-(bytes as f64) / PERIOD_BYTES as f64).exp_m1();
    sum[0] += sign * (1.0 / chance).round() as i64;
    sum[1] += sign * (bytes as f64 / chance) as i64;
}

/// The slot that holds `content`, among the slots of an address.
fn find_slot(address: usize, content: usize) -> Option<usize> {
    let hash = ((address as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SLOTS.ilog2())) as usize;
    let first = hash - hash % WAYS;
    (first..first + WAYS).find(|&slot| ALIVE[slot].load(Relaxed) == content)
}

#[inline(never)]
fn allocated(address: usize, bytes: usize) {
    match BYTES_LEFT.get() {
        left if left > bytes => BYTES_LEFT.set(left - bytes),
        _ if address != 0 => sample(address, bytes),
        _ => {}
    }
}

#[cold]
#[inline(never)]
fn sample(address: usize, bytes: usize) {
    let Some(mut sampler) = sampler() else { return };
    let Sampler { walker, random, usage, rows } = &mut *sampler;
    // Exponential distances give every byte the same chance, whatever the pattern of allocations.
    let mut distance = || 1 + (-(1.0 - random.random::<f64>()).ln() * PERIOD_BYTES as f64) as usize;
    let is_first_of_thread = BYTES_LEFT.replace(distance()) == 0;
    if is_first_of_thread && distance() > bytes {
        return;
    }
    let row = usage.index_of(&walker.walk(Registers::here()));
    count(&mut usage.rows[row].allocated, bytes, 1);
    if let Some(slot) = find_slot(address, 0) {
        ALIVE[slot].store(address, Relaxed);
        rows[slot] = row as u32;
        count(&mut usage.rows[row].in_use, bytes, 1);
    }
}

/// Runs before the memory is given back, because another thread may then get the same address.
#[inline(never)]
fn freed(address: usize, bytes: usize) {
    let Some(slot) = find_slot(address, address) else { return };
    let Some(mut sampler) = sampler() else { return };
    ALIVE[slot].store(0, Relaxed);
    let row = sampler.rows[slot] as usize;
    count(&mut sampler.usage.rows[row].in_use, bytes, -1);
}

/// Wraps an allocator. Until [`start`] it adds the test of one flag to each call.
pub struct Sampled<A>(pub A);

#[inline(always)]
fn track_allocation(pointer: *mut u8, bytes: usize) -> *mut u8 {
    if IS_ON.load(Relaxed) {
        allocated(pointer.addr(), bytes);
    }
    pointer
}

#[inline(always)]
fn track_free(pointer: *mut u8, layout: Layout) -> *mut u8 {
    if IS_ON.load(Relaxed) {
        freed(pointer.addr(), layout.size());
    }
    pointer
}

// SAFETY: every call goes to the inner allocator with the same arguments, and its result is returned unchanged.
#[expect(unsafe_code, reason = "an allocator is unsafe by its nature")]
unsafe impl<A: GlobalAlloc> GlobalAlloc for Sampled<A> {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        track_allocation(unsafe { self.0.alloc(layout) }, layout.size())
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        track_allocation(unsafe { self.0.alloc_zeroed(layout) }, layout.size())
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { self.0.dealloc(track_free(pointer, layout), layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        track_allocation(unsafe { self.0.realloc(track_free(pointer, layout), layout, bytes) }, bytes)
    }
}
