//! The `bbolt` commands about buckets and their keys.

use super::{Failure, format, open};
use quorate_etcd_files::bbolt::{Pairs, Reader, Usage};
use quorate_go_compat::flags::Values;
use quorate_go_compat::{hex, quote, word};
use serde_json::json;

pub(super) fn list(values: &Values) -> Result<(), Failure> {
    for bucket in open(values, ..=0)?.0.buckets()? {
        println!("{}", format("auto")?(&bucket.name));
    }
    Ok(())
}

fn pairs<'a>(reader: &'a Reader, bucket: &str) -> Result<Pairs<'a>, Failure> {
    Ok(reader.pairs(&reader.bucket(bucket)?.ok_or_else(|| Failure::failed("bucket not found"))?)?)
}

pub(super) fn keys(values: &Values) -> Result<(), Failure> {
    let (reader, words) = open(values, 1..=1)?;
    let shown = format(values.text("format"))?;
    let mut pairs = pairs(&reader, &words[0])?;
    while let Some((key, _)) = pairs.next()? {
        println!("{}", shown(key));
    }
    Ok(())
}

pub(super) fn get(values: &Values) -> Result<(), Failure> {
    let (reader, words) = open(values, 2..=2)?;
    let shown = format(values.text("format"))?;
    let wanted = match values.text("parse-format") {
        "ascii-encoded" => word::bytes(&words[1]),
        "hex" => from_hex(&words[1]).ok_or_else(|| Failure::failed("the key must be pairs of hexadecimal digits"))?,
        other => return Err(Failure::failed(format!("unsupported format: {other:?}"))),
    };
    let mut pairs = pairs(&reader, &words[0])?;
    while let Some((key, value)) = pairs.next()? {
        if key == wanted {
            println!("{}", shown(value));
            return Ok(());
        }
    }
    Err(Failure::failed(format!("key not found for key: {} hex: \"{}\"", quote(&wanted), hex(&wanted))))
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok()).collect()
}

pub(super) fn inspect(values: &Values) -> Result<(), Failure> {
    let (reader, _) = open(values, ..=0)?;
    let mut entries = Vec::new();
    for bucket in reader.buckets()? {
        let mut usage = Usage::default();
        reader.measure(&bucket, &mut usage)?;
        let (name, keys) = (json!(String::from_utf8_lossy(&bucket.name)), usage.pairs);
        entries.push(format!("        {{\n            \"name\": {name},\n            \"keyN\": {keys}\n        }}"));
    }
    println!("{{\n    \"name\": \"root\",\n    \"keyN\": 0,\n    \"buckets\": [\n{}\n    ]\n}}", entries.join(",\n"));
    Ok(())
}

pub(super) fn stats(values: &Values) -> Result<(), Failure> {
    let (reader, prefix) = open(values, ..=1)?;
    let mut buckets = reader.buckets()?;
    buckets.retain(|bucket| bucket.name.starts_with(&word::bytes(&prefix.concat())));
    let mut usage = Usage::default();
    buckets.iter().try_for_each(|bucket| reader.measure(bucket, &mut usage))?;
    let share = |part: u64, whole: u64| format!("{part} ({}%)", (100 * part).checked_div(whole).unwrap_or(0));
    let kinds = [("branch", usage.branches), ("leaf", usage.leaves)];
    println!("Aggregate statistics for {} buckets\n\nPage count statistics", buckets.len());
    for (kind, sums) in kinds {
        println!("\tNumber of logical {kind} pages: {}", sums.pages);
        println!("\tNumber of physical {kind} overflow pages: {}", sums.overflow);
    }
    println!("Tree statistics\n\tNumber of keys/value pairs: {}", usage.pairs);
    println!("\tNumber of levels in B+tree: {}\nPage size utilization", usage.depth);
    for (kind, sums) in kinds {
        println!("\tBytes allocated for physical {kind} pages: {}", sums.bytes);
        println!("\tBytes actually used for {kind} data: {}", share(sums.used_bytes, sums.bytes));
    }
    println!("Bucket statistics\n\tTotal number of buckets: {}", buckets.len());
    println!("\tTotal number on inlined buckets: {}", share(usage.inline.pages, buckets.len() as u64));
    println!("\tBytes used for inlined buckets: {}", share(usage.inline.used_bytes, usage.leaves.used_bytes));
    Ok(())
}
