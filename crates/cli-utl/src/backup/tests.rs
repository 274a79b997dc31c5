//! Tests the restore of a backup whose digests contradict its data.

use super::*;
use quorate_backup::chunk::{ChunkDecoder, ChunkEncoder};
use rand::SeedableRng;
use std::path::Path;

type Run = fn(&Values) -> Result<(), Failure>;

/// Copies a backup with valid checksums, as if its uploader had held other data.
fn copy_with_other_digests(from: &Path, to: &Path) {
    if from.is_dir() {
        std::fs::create_dir_all(to).unwrap();
        for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
            copy_with_other_digests(&entry.path(), &to.join(entry.file_name()));
        }
        return;
    }

    let mut decoder = ChunkDecoder::new(None);
    decoder.add(&std::fs::read(from).unwrap());
    let mut encoder = ChunkEncoder { key: None, random: SeedableRng::seed_from_u64(0) };
    let mut object = Vec::new();
    while let Some((mut header, body)) = decoder.next_chunk().unwrap() {
        header.digest ^= u64::from(from.parent().unwrap().ends_with("log"));
        object.extend(encoder.encode(header, &body));
    }
    std::fs::write(to, object).unwrap();
}

#[test]
fn a_backup_that_differs_from_its_member_is_restored_only_on_request() {
    let scratch = std::env::temp_dir().join(format!("quorate-differences-{}", std::process::id()));
    let recorded = concat!(env!("CARGO_MANIFEST_DIR"), "/../backup/tests/testdata/version1");
    copy_with_other_digests(Path::new(recorded), &scratch.join("backup"));

    let commands: [(&str, Run, &str); 2] = [("export", export, ""), ("restore", restore, "--data-dir=")];
    for (name, action, result_flag) in commands {
        let command = ROOT.children.iter().find(|command| command.usage.starts_with(name)).unwrap();
        let result = scratch.join(name);
        let run = |accepts: bool| {
            let words = [
                scratch.join("backup").display().to_string(),
                format!("{result_flag}{}", result.display()),
                format!("--accept-differences={accepts}"),
            ];
            action(&Values::read(&command.flags.iter().collect::<Vec<_>>(), &words).unwrap())
        };

        let refusal = run(false).unwrap_err().message;
        assert!(refusal.contains("what was restored differs from what the member had"), "{refusal}");
        assert!(!result.exists());
        run(true).unwrap();
        assert!(result.exists());
    }
    std::fs::remove_dir_all(scratch).unwrap();
}
