//! Compressed segments and the index file change no answer, whatever crashes and whatever is damaged.

mod bytes_read;
mod bytes_written;
mod compaction;
mod compression;
mod corruption;
mod crashes;
mod full_disk;
mod index_file;
mod member;
mod read_errors;
mod scrub;
mod slow_reads;
mod snapshots;
