//! A finished profile, and its two forms: pprof's file and plain text.

use crate::stacks::Stack;
use crate::symbols::Symbols;
use crate::{machine, pprof};
use flate2::{Compression, bufread::GzEncoder};
use indexmap::{IndexMap, IndexSet};
use prost::Message;
use std::cmp::Reverse;
use std::io::Read;
use std::time::{Duration, UNIX_EPOCH};

/// Stacks in the text form, the largest first. The file has all.
const TEXT_STACKS_MAX: usize = 200;
/// Functions between a caller and the allocator. They end every stack of a heap profile and would hide the caller.
const ALLOCATING: [&str; 5] =
    ["quorate_profile::heap::", "__rust", "alloc::alloc::", "alloc::raw_vec::", "hashbrown::raw::"];

/// The name and unit of a figure.
type Column = (&'static str, &'static str);

/// Figures by call stack.
pub struct Profile {
    pub(crate) columns: &'static [Column],
    /// The column that pprof shows by default.
    pub(crate) shown: usize,
    pub(crate) period: (Column, i64),
    pub(crate) duration: Duration,
    pub(crate) samples: IndexMap<Stack, Vec<i64>>,
}

impl Profile {
    /// The change since a profile of the same kind that was taken `duration` ago.
    pub fn since(mut self, earlier: &Self, duration: Duration) -> Self {
        for (stack, values) in &mut self.samples {
            let before = earlier.samples.get(stack).into_iter().flatten();
            values.iter_mut().zip(before).for_each(|(value, before)| *value -= before);
        }
        Self { duration, ..self }
    }

    fn rows(&self) -> impl Iterator<Item = (&Stack, &Vec<i64>)> {
        self.samples.iter().filter(|(_, values)| values.iter().any(|&value| value != 0))
    }

    fn symbols(&self) -> Symbols {
        Symbols::of(self.rows().flat_map(|(stack, _)| stack.addresses()).copied(), machine::images())
    }

    fn frames<'a>(&self, stack: &'a Stack, symbols: &Symbols) -> &'a [u64] {
        let is_of_heap = self.columns[self.shown].1 == "bytes";
        let is_hidden = |name: &str| ALLOCATING.iter().any(|start| name.trim_start_matches('<').starts_with(start));
        let first = stack.addresses().iter().position(|address| !(is_of_heap && is_hidden(&symbols.names[address])));
        &stack.addresses()[first.unwrap_or(0)..]
    }

    /// The largest stacks for people to read, with a blank line between them. It reads the program's file.
    pub fn to_text(&self) -> String {
        let symbols = self.symbols();
        let mut rows: Vec<_> = self.rows().collect();
        rows.sort_by_key(|(_, values)| Reverse(values[self.shown].abs()));
        let mut text = String::new();
        for (stack, values) in rows.into_iter().take(TEXT_STACKS_MAX) {
            text.extend(self.columns.iter().zip(values).map(|((name, _), value)| format!("{name}={value} ")));
            text += &format!("thread={}\n", stack.thread_name());
            text.extend(self.frames(stack, &symbols).iter().map(|address| format!("\t{}\n", symbols.names[address])));
            text.push('\n');
        }
        text
    }

    /// The file for `go tool pprof`, with the names of functions in it. It reads the program's file.
    pub fn to_pprof(&self) -> Vec<u8> {
        let symbols = self.symbols();
        let mut strings = Strings(IndexSet::from([String::new()]));
        let mut file = code_of(&symbols, &mut strings);
        let addresses: Vec<u64> = symbols.names.keys().copied().collect();
        let location_id = |address: &u64| addresses.partition_point(|other| other <= address) as u64;
        for (stack, values) in self.rows() {
            file.sample.push(pprof::Sample {
                location_id: self.frames(stack, &symbols).iter().map(location_id).collect(),
                value: values.clone(),
                label: vec![pprof::Label { key: strings.id("thread"), text: strings.id(&stack.thread_name()) }],
            });
        }
        file.sample_type = self.columns.iter().map(|&column| strings.value_type(column)).collect();
        file.default_sample_type = strings.id(self.columns[self.shown].0);
        (file.period_type, file.period) = (Some(strings.value_type(self.period.0)), self.period.1);
        file.time_nanos = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(self.duration).as_nanos() as u64;
        file.duration_nanos = self.duration.as_nanos() as u64;
        file.string_table = strings.0.into_iter().collect();
        let (plain, mut packed) = (file.encode_to_vec(), Vec::new());
        GzEncoder::new(&plain[..], Compression::fast()).read_to_end(&mut packed).expect("memory can be read");
        packed
    }
}

/// A file with mappings, functions and locations. Locations are numbered from 1 in the order of their addresses.
fn code_of(symbols: &Symbols, strings: &mut Strings) -> pprof::Profile {
    let mut file = pprof::Profile::default();
    for (id, (image, build_id)) in (1..).zip(&symbols.images) {
        file.mapping.push(pprof::Mapping {
            id,
            memory_start: image.code.start,
            memory_limit: image.code.end,
            file_offset: image.file_offset,
            filename: strings.id(&image.path),
            build_id: strings.id(build_id),
            has_functions: true,
        });
    }
    let mut functions = IndexSet::new();
    for (id, (&address, name)) in (1..).zip(&symbols.names) {
        let image = symbols.images.iter().position(|(image, _)| image.code.contains(&address));
        let line = vec![pprof::Line { function_id: functions.insert_full(name).0 as u64 + 1 }];
        file.location.push(pprof::Location { id, mapping_id: image.map_or(0, |at| at as u64 + 1), address, line });
    }
    file.function = (1..).zip(functions).map(|(id, name)| pprof::Function { id, name: strings.id(name) }).collect();
    file
}

struct Strings(IndexSet<String>);

impl Strings {
    fn id(&mut self, text: &str) -> u64 {
        self.0.insert_full(text.to_owned()).0 as u64
    }

    fn value_type(&mut self, (name, unit): Column) -> pprof::ValueType {
        pprof::ValueType { name: self.id(name), unit: self.id(unit) }
    }
}
