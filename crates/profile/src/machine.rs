//! The parts that depend on Linux and the processor: loaded files, registers, the walk up a stack, the timer.

#![expect(unsafe_code, reason = "signals, registers and the loader's tables have no safe interface")]

use crate::stacks::Stack;
use crate::symbols::Image;
use framehop::{
    CacheNative, ExplicitModuleSectionInfo, Module, MustNotAllocateDuringUnwind, UnwindRegsNative, UnwinderNative,
};
use std::arch::asm;
use std::ffi::{CStr, c_int, c_void};
use std::sync::OnceLock;
use std::time::Duration;
use std::{io, mem, ptr, slice};

/// Memory is read in blocks that never cross a page.
const BLOCK_BYTES: usize = 4096;

/// The place where a walk begins.
pub(crate) struct Registers {
    pc: u64,
    others: UnwindRegsNative,
}

#[cfg(target_arch = "x86_64")]
impl Registers {
    /// The caller's registers. They are valid until the caller returns.
    #[inline(always)]
    pub(crate) fn here() -> Self {
        let (pc, sp, bp);
        // SAFETY: it only copies registers.
        unsafe { asm!("lea rax, [rip]", "mov rcx, rsp", "mov rdx, rbp", out("rax") pc, out("rcx") sp, out("rdx") bp) };
        Self { pc, others: UnwindRegsNative::new(pc, sp, bp) }
    }

    fn interrupted(context: &libc::mcontext_t) -> Self {
        let [pc, sp, bp] = [libc::REG_RIP, libc::REG_RSP, libc::REG_RBP].map(|at| context.gregs[at as usize] as u64);
        Self { pc, others: UnwindRegsNative::new(pc, sp, bp) }
    }
}

#[cfg(target_arch = "aarch64")]
impl Registers {
    /// The caller's registers. They are valid until the caller returns.
    #[inline(always)]
    pub(crate) fn here() -> Self {
        let (pc, lr, sp, fp);
        // SAFETY: it only copies registers.
        unsafe {
            asm!("adr x0, .", "mov x1, x30", "mov x2, sp", "mov x3, x29",
                out("x0") pc, out("x1") lr, out("x2") sp, out("x3") fp);
        }
        Self { pc, others: UnwindRegsNative::new(lr, sp, fp) }
    }

    fn interrupted(context: &libc::mcontext_t) -> Self {
        Self { pc: context.pc, others: UnwindRegsNative::new(context.regs[30], context.sp, context.regs[29]) }
    }
}

/// Walks stacks by the unwind tables of the files that were loaded when it was made.
pub(crate) struct Walker {
    unwinder: UnwinderNative<&'static [u8]>,
    cache: CacheNative<MustNotAllocateDuringUnwind>,
}

impl Walker {
    pub(crate) fn new() -> io::Result<Self> {
        let probe = 0_u8;
        read_memory(&raw const probe as u64, &mut [0])
            .map_err(|error| io::Error::other(format!("the system call process_vm_readv fails: {error}")))?;
        let mut unwinder = UnwinderNative::new();
        loaded().iter().filter_map(Loaded::module).for_each(|module| unwinder.add_module(module));
        Ok(Self { unwinder, cache: CacheNative::default() })
    }

    /// The stack of the calling thread. A signal handler may call this.
    pub(crate) fn walk(&mut self, registers: Registers) -> Stack {
        let (mut block, mut block_start) = ([0; BLOCK_BYTES], None);
        let mut read = |address: u64| {
            let offset = address % BLOCK_BYTES as u64;
            if block_start != Some(address - offset) {
                read_memory(address - offset, &mut block).map_err(drop)?;
                block_start = Some(address - offset);
            }
            block[offset as usize..].first_chunk().map(|word| u64::from_ne_bytes(*word)).ok_or(())
        };
        let mut frames = self.unwinder.iter_frames(registers.pc, registers.others, &mut self.cache, &mut read);
        let mut stack = Stack::OTHERS;
        for slot in &mut stack.frames {
            let Ok(Some(frame)) = frames.next() else { break };
            *slot = frame.address_for_lookup();
        }
        // SAFETY: the kernel writes at most 16 bytes.
        unsafe { libc::prctl(libc::PR_GET_NAME, stack.thread.as_mut_ptr()) };
        stack
    }
}

/// Reads through the kernel, so that a wrong unwind table ends the walk and not the process.
fn read_memory(address: u64, target: &mut [u8]) -> io::Result<()> {
    let local = libc::iovec { iov_base: target.as_mut_ptr().cast(), iov_len: target.len() };
    let remote = libc::iovec { iov_base: address as *mut c_void, iov_len: target.len() };
    // SAFETY: only `target` is written; the kernel checks the other address.
    succeeded(unsafe { libc::process_vm_readv(libc::getpid(), &local, 1, &remote, 1, 0) } as c_int)
}

fn succeeded(result: c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// The program or a library, as the loader lists it.
struct Loaded {
    path: String,
    bias: u64,
    segments: Vec<libc::Elf64_Phdr>,
}

fn loaded() -> Vec<Loaded> {
    unsafe extern "C" fn add(info: *mut libc::dl_phdr_info, _: usize, list: *mut c_void) -> c_int {
        // SAFETY: the loader passes a valid entry, and the list that it was given below.
        unsafe {
            let info = &*info;
            let path = CStr::from_ptr(info.dlpi_name).to_string_lossy().into_owned();
            let segments = slice::from_raw_parts(info.dlpi_phdr, info.dlpi_phnum.into()).to_vec();
            (*list.cast::<Vec<Loaded>>()).push(Loaded { path, bias: info.dlpi_addr, segments });
        }
        0
    }
    let mut list = Vec::<Loaded>::new();
    // SAFETY: the list outlives the call.
    unsafe { libc::dl_iterate_phdr(Some(add), (&raw mut list).cast()) };
    list
}

impl Loaded {
    fn mapped(&self, permission: u32) -> impl Iterator<Item = &libc::Elf64_Phdr> {
        self.segments.iter().filter(move |part| part.p_type == libc::PT_LOAD && part.p_flags & permission != 0)
    }

    fn image(&self) -> Option<Image> {
        let code = self.mapped(libc::PF_X).next()?;
        let (start, file_offset) = (self.bias.wrapping_add(code.p_vaddr), code.p_offset);
        Some(Image { path: self.path.clone(), bias: self.bias, code: start..start + code.p_memsz, file_offset })
    }

    /// The bytes from an address of the file to the end of its segment, if that segment is read-only.
    fn bytes_from(&self, address: u64) -> Option<&'static [u8]> {
        let constant = self.mapped(libc::PF_R).filter(|part| part.p_flags & libc::PF_W == 0);
        let range = constant.map(|part| part.p_vaddr..part.p_vaddr + part.p_memsz).find(|at| at.contains(&address))?;
        let start = self.bias.wrapping_add(address) as *const u8;
        // SAFETY: the segment is mapped and never written, and this program unloads no library.
        Some(unsafe { slice::from_raw_parts(start, (range.end - address) as usize) })
    }

    /// The unwind tables are taken from memory, because an upgrade may have replaced the file.
    fn module(&self) -> Option<Module<&'static [u8]>> {
        let index_at = self.segments.iter().find(|part| part.p_type == libc::PT_GNU_EH_FRAME)?.p_vaddr;
        let index = self.bytes_from(index_at)?;
        // Version 1, and the table's address as a signed distance of 32 bits: the form that linkers write.
        let [1, 0x1b, _, _, distance @ ..] = *index.first_chunk::<8>()? else { return None };
        let table_at = (index_at + 4).checked_add_signed(i32::from_ne_bytes(distance).into())?;
        let table = self.bytes_from(table_at)?;
        let sections = ExplicitModuleSectionInfo {
            eh_frame_hdr_svma: Some(index_at..index_at + index.len() as u64),
            eh_frame_hdr: Some(index),
            eh_frame_svma: Some(table_at..table_at + table.len() as u64),
            eh_frame: Some(table),
            ..Default::default()
        };
        Some(Module::new(self.path.clone(), self.image()?.code, self.bias, sections))
    }
}

/// The loaded files, the program first.
pub(crate) fn images() -> Vec<Image> {
    loaded().iter().filter_map(Loaded::image).collect()
}

/// Calls `handler` on a running thread whenever the process has used `period` of CPU time. Zero stops the timer.
///
/// The first handler stays installed for ever, because a late signal would end a process without one.
pub(crate) fn interrupt_every(period: Duration, handler: fn(Registers)) -> io::Result<()> {
    static HANDLER: OnceLock<fn(Registers)> = OnceLock::new();
    unsafe extern "C" fn on_signal(_: c_int, _: *mut libc::siginfo_t, context: *mut libc::ucontext_t) {
        let Some(handler) = HANDLER.get() else { return };
        // SAFETY: the kernel passes the interrupted context, and `errno` belongs to this thread.
        unsafe {
            let errno = *libc::__errno_location();
            handler(Registers::interrupted(&(*context).uc_mcontext));
            *libc::__errno_location() = errno;
        }
    }
    HANDLER.get_or_init(|| handler);
    let time = libc::timeval { tv_sec: period.as_secs() as _, tv_usec: period.subsec_micros().into() };
    let timer = libc::itimerval { it_interval: time, it_value: time };
    // SAFETY: zeros are a valid `sigaction`, and `on_signal` has the signature that SA_SIGINFO asks for.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        action.sa_sigaction = on_signal as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART;
        succeeded(libc::sigaction(libc::SIGPROF, &action, ptr::null_mut()))?;
        succeeded(libc::syscall(libc::SYS_setitimer, libc::ITIMER_PROF, &raw const timer, 0_usize) as c_int)
    }
}

/// The CPU time of all threads so far.
pub(crate) fn cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: only `time` is written.
    unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registers_that_point_nowhere_end_the_walk() {
        let registers = Registers { others: UnwindRegsNative::new(0, 64, 128), ..Registers::here() };
        assert_eq!(Walker::new().unwrap().walk(registers).addresses().len(), 1);
    }
}
