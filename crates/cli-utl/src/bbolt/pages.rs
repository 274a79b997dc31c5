//! The `bbolt` commands about single pages.

use super::{Failure, Format, format, open, printable};
use quorate_etcd_files::bbolt::{FileError, Item, Page, PageKind, Reader};
use quorate_go_compat::flags::Values;
use quorate_go_compat::{hex, parse_uint, quote};

const SEPARATOR: &str = "===============================================";
/// Bytes in a line of a dump.
const LINE_BYTES: usize = 16;

fn numbers(words: &[String]) -> Result<Vec<u64>, Failure> {
    words.iter().map(|word| parse_uint(word, 10).map_err(Failure::failed)).collect()
}

fn kind_text(page: &Page) -> String {
    match page.kind() {
        PageKind::Unknown(flags) => format!("unknown<{flags:02x}>"),
        known => format!("{known:?}").to_lowercase(),
    }
}

pub(super) fn info(values: &Values) -> Result<(), Failure> {
    println!("Page Size: {}", open(values, ..=0)?.0.page_bytes());
    Ok(())
}

pub(super) fn list(values: &Values) -> Result<(), Failure> {
    let (reader, _) = open(values, ..=0)?;
    let is_unused = reader.unused()?;
    println!("ID       TYPE       ITEMS  OVRFLW\n======== ========== ====== ======");
    let mut id = 0;
    while id < reader.pages() {
        if is_unused(id) {
            println!("{id:<8} {:<24}", "free");
        } else {
            let page = reader.page(id)?;
            let overflow = if page.overflow() > 0 { page.overflow().to_string() } else { String::new() };
            println!("{id:<8} {:<10} {:<6} {overflow:<6}", kind_text(&page), page.count());
            id += page.overflow();
        }
        id += 1;
    }
    Ok(())
}

pub(super) fn dump(values: &Values) -> Result<(), Failure> {
    let (reader, words) = open(values, 1..)?;
    for (position, id) in numbers(words)?.into_iter().enumerate() {
        if position > 0 {
            println!("{SEPARATOR}");
        }
        let bytes = reader.raw_page(id)?;
        let lines: Vec<&[u8]> = bytes.chunks(LINE_BYTES).collect();
        let repeats = |at: usize| at > 0 && at + 1 < lines.len() && lines[at] == lines[at - 1];
        for (at, line) in lines.iter().enumerate() {
            let offset = id * reader.page_bytes() + (at * LINE_BYTES) as u64;
            if !repeats(at) {
                println!("{offset:07x} {}", line.chunks(2).map(hex).collect::<Vec<_>>().join(" "));
            } else if !repeats(at - 1) {
                println!("{offset:07x} *");
            }
        }
        print!("\n");
    }
    Ok(())
}

pub(super) fn item(values: &Values) -> Result<(), Failure> {
    let (key_only, value_only) = (values.is_set("key-only"), values.is_set("value-only"));
    if key_only && value_only {
        return Err(Failure::failed("give either --key-only or --value-only"));
    }
    let (reader, words) = open(values, 2..=2)?;
    let (shown, numbers) = (format(values.text("format"))?, numbers(words)?);
    let (page, index) = (reader.page(numbers[0])?, numbers[1]);
    let exists = page.kind() == PageKind::Leaf && index < page.count() as u64;
    let found = exists.then(|| page.item(index as usize)).transpose()?;
    let Some((key, Item::Value(value) | Item::Bucket { value, .. })) = found else {
        let (kind, count) = (kind_text(&page), page.count());
        return Err(Failure::failed(format!(
            "expected a leaf with item {index}, found a {kind} page with {count} items"
        )));
    };
    if !value_only {
        println!("{}", shown(key));
    }
    if !key_only {
        println!("{}", shown(value));
    }
    Ok(())
}

pub(super) fn show(values: &Values) -> Result<(), Failure> {
    let (reader, words) = open(values, ..)?;
    let shown = format(values.text("format-value"))?;
    if values.is_set("all") != words.is_empty() {
        return Err(Failure::failed("give either numbers of pages or --all"));
    }
    let mut is_first = true;
    // People look at pages of damaged files, so a bad page does not stop the command.
    let mut show_one = |id: u64| {
        if !std::mem::take(&mut is_first) {
            println!("{SEPARATOR}");
        }
        show_page(&reader, id, shown).inspect_err(|error| println!("Cannot print {error}")).unwrap_or(0)
    };
    for id in numbers(words)? {
        show_one(id);
    }
    let mut id = 0;
    while words.is_empty() && id < reader.pages() {
        id += 1 + show_one(id);
    }
    Ok(())
}

/// Prints a page, and returns its overflow.
fn show_page(reader: &Reader, id: u64, shown: Format) -> Result<u64, FileError> {
    let page = reader.page(id)?;
    println!("Page ID:    {id}\nPage Type:  {}", kind_text(&page));
    println!("Total Size: {} bytes\nOverflow pages: {}", page.bytes.len(), page.overflow());
    match page.kind() {
        PageKind::Meta => {
            let [version, size, flags, root, freelist, pages, transaction, checksum] = page.meta_fields();
            println!("Version:    {version}\nPage Size:  {size} bytes\nFlags:      {flags:08x}");
            println!("Root:       <pgid={root}>\nFreelist:   <pgid={freelist}>\nHWM:        <pgid={pages}>");
            println!("Txn ID:     {transaction}\nChecksum:   {checksum:016x}");
        }
        PageKind::Freelist => {
            let free = page.free_pages()?;
            println!("Item Count: {}\nOverflow: {}\n", free.len(), page.overflow());
            free.for_each(|id| println!("{id}"));
        }
        PageKind::Branch | PageKind::Leaf => {
            println!("Item Count: {}\n", page.count());
            for index in 0..page.count() {
                let (key, item) = page.item(index)?;
                let key = if printable(key).is_some() { quote(key) } else { hex(key) };
                match item {
                    Item::Child(child) => println!("{key}: <pgid={child}>"),
                    Item::Bucket { root, sequence, .. } => println!("{key}: <pgid={root},seq={sequence}>"),
                    Item::Value(value) => println!("{key}: {}", shown(value)),
                }
            }
        }
        PageKind::Unknown(_) => return Ok(page.overflow()),
    }
    print!("\n");
    Ok(page.overflow())
}
