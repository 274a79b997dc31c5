//! Names for addresses, from the symbol tables of the loaded files. Debug information is not read: it takes hundreds of MiB.

use object::read::elf::ElfFile64;
use object::{Endianness, Object, ObjectSymbol, ReadCache, SymbolKind};
use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;

/// The code of a loaded file.
pub(crate) struct Image {
    /// Empty for the program itself.
    pub(crate) path: String,
    /// An address in memory minus the same address in the file's tables.
    pub(crate) bias: u64,
    pub(crate) code: Range<u64>,
    pub(crate) file_offset: u64,
}

/// The names of some addresses, and the files in which they lie.
pub(crate) struct Symbols {
    pub(crate) names: BTreeMap<u64, String>,
    /// Each with its build id, by which pprof finds debug information.
    pub(crate) images: Vec<(Image, String)>,
}

impl Symbols {
    /// An address without a symbol gets the name of its file.
    pub(crate) fn of(addresses: impl Iterator<Item = u64>, images: Vec<Image>) -> Self {
        let mut symbols = Self { names: BTreeMap::new(), images: Vec::new() };
        for address in addresses {
            symbols.names.entry(address).or_insert_with(|| "[unknown]".to_owned());
        }
        for mut image in images {
            // This link opens the running program even after an upgrade replaced its file.
            let file = File::open(if image.path.is_empty() { "/proc/self/exe" } else { &image.path });
            if image.path.is_empty() {
                image.path = std::env::current_exe().unwrap_or_default().display().to_string();
            }
            for (_, name) in symbols.names.range_mut(image.code.clone()) {
                *name = format!("[{}]", image.path.rsplit('/').next().unwrap_or_default());
            }
            let build_id = file.ok().and_then(|file| symbols.read(file, image.bias));
            symbols.images.push((image, build_id.unwrap_or_default()));
        }
        symbols
    }

    /// Names the addresses of one file, and returns its build id.
    fn read(&mut self, file: File, bias: u64) -> Option<String> {
        let cache = ReadCache::new(file);
        let elf = ElfFile64::<Endianness, _>::parse(&cache).ok()?;
        for symbol in elf.dynamic_symbols().chain(elf.symbols()).filter(|symbol| symbol.kind() == SymbolKind::Text) {
            let start = symbol.address().wrapping_add(bias);
            for (_, name) in self.names.range_mut(start..start.saturating_add(symbol.size())) {
                if let Ok(mangled) = symbol.name() {
                    *name = format!("{:#}", rustc_demangle::demangle(mangled));
                }
            }
        }
        Some(elf.build_id().ok()??.iter().map(|byte| format!("{byte:02x}")).collect())
    }
}
