//! Drops a file from Linux's page cache without making it unreadable.
//!
//! After a failed write-back, ext4 may be left with blocks that never got a place on the disk. Once their pages are
//! dropped, reading them fails until they are written again or the file system is mounted again. So the cache is
//! dropped chunk by chunk, and such blocks are written again with the bytes that the cache held.

use rustix::fs::{Advice, fadvise};
use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt, MetadataExt};

/// Bytes that are copied and dropped at a time.
const CHUNK_BYTES: usize = 2 << 20;

/// Lets the next reads of `file` come from the disk. Errors are left to the reads and the sync that follow.
pub(super) fn forget(file: &File) {
    // Only what is written can be forgotten. An error is that of an earlier write.
    let _ = file.sync_data();
    // Rewritten blocks stay cached, since their write-back may fail again.
    if !matches!(rewrite_unreadable(file), Ok(1..)) {
        let _ = fadvise(file, 0, None, Advice::DontNeed);
    }
}

/// Writes the blocks again that only the cache can deliver, and returns their number.
fn rewrite_unreadable(file: &File) -> io::Result<usize> {
    let found = file.metadata()?;
    // Writing a whole block of the file system needs no read.
    let (length, block_bytes) = (found.len(), (found.blksize() as usize).clamp(512, CHUNK_BYTES));
    let (mut buffer, mut probe) = (vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]);
    let mut rewritten = 0;
    for start in (0..length).step_by(CHUNK_BYTES) {
        let cached = &mut buffer[..(length - start).min(CHUNK_BYTES as u64) as usize];
        file.read_exact_at(cached, start)?;
        fadvise(file, start, NonZeroU64::new(CHUNK_BYTES as u64), Advice::DontNeed)?;

        // A file system over a network or FUSE may need a round trip for each read.
        if file.read_exact_at(&mut probe[..cached.len()], start).is_ok() {
            continue;
        }
        for (block, offset) in cached.chunks(block_bytes).zip((start..).step_by(block_bytes)) {
            if file.read_exact_at(&mut probe[..block.len()], offset).is_err() {
                file.write_all_at(block, offset)?;
                rewritten += 1;
            }
        }
    }
    Ok(rewritten)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reads_of_this_thread() -> u64 {
        let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        counters.lines().find_map(|line| line.strip_prefix("syscr: ")).unwrap().parse().unwrap()
    }

    #[test]
    fn a_sound_file_is_not_read_block_by_block() {
        let path = std::env::temp_dir().join(format!("quorate-page-cache-{}", std::process::id()));
        let file = File::options().read(true).write(true).create(true).truncate(true).open(&path).unwrap();
        std::fs::remove_file(path).unwrap();
        file.write_all_at(&vec![7; 2 * CHUNK_BYTES + 1], 0).unwrap();

        let before = reads_of_this_thread();
        assert_eq!(rewrite_unreadable(&file).unwrap(), 0);
        let reads = reads_of_this_thread() - before;
        assert!(reads < 20, "{reads} reads");
    }
}
