//! Reads a bbolt file that may be damaged or malicious.
//!
//! Every number is checked before it is used. A walk visits no page twice and yields keys in strictly ascending order,
//! so it always ends. Memory is bounded by the depth of a tree, the largest page ([`LARGE_PAGE_BYTES_MAX`]) and one bit
//! for each page of the file.

use super::items::{FileError, Item, Page, PageKind, corrupt};
use super::page::{BUCKET_BYTES, FLAG_LEAF, HEAD_BYTES, Head, META_BYTES, Meta, NO_FREELIST};
use super::usage::Usage;
use quorate_store::storage::disk::DiskFile;
use std::sync::Arc;

/// The maximum size of a page with its overflow. A longer value is refused.
pub(super) const LARGE_PAGE_BYTES_MAX: u64 = 1 << 30;
/// The most levels of a tree. Even with two children per page, such a tree has more pages than a file can hold.
const DEPTH_MAX: usize = 64;
/// Buckets in a file at the most (etcd's has ten).
const BUCKETS_MAX: usize = 1024;
/// The page sizes to try if the first meta page is corrupt.
const PAGE_BYTES_RANGE: std::ops::RangeInclusive<u32> = 512..=64 << 10;

/// A bucket found in a file.
#[derive(Clone, Debug)]
pub struct Bucket {
    /// Its name.
    pub name: Vec<u8>,
    root: BucketRoot,
}

#[derive(Clone, Debug)]
enum BucketRoot {
    Page(u64),
    Inline(Arc<Vec<u8>>),
}

/// An open file.
pub struct Reader {
    file: Arc<dyn DiskFile>,
    meta: Meta,
    page_bytes: u64,
}

/// Which pages were visited, a bit each.
#[derive(Default)]
struct Visited(Vec<u64>);

impl Visited {
    fn new(pages: u64) -> Self {
        Self(vec![0; (pages / 64 + 1) as usize])
    }

    /// Whether it is the first visit.
    fn visit(&mut self, page: u64) -> bool {
        let (word, bit) = ((page / 64) as usize, 1 << (page % 64));
        let is_new = self.0[word] & bit == 0;
        self.0[word] |= bit;
        is_new
    }

    fn is_visited(&self, page: u64) -> bool {
        self.0[(page / 64) as usize] & (1 << (page % 64)) != 0
    }
}

fn read_meta(file: &dyn DiskFile, offset: u64) -> Result<Result<Meta, &'static str>, FileError> {
    let mut bytes = [0; HEAD_BYTES + META_BYTES];
    let count = file.read_at(&mut bytes, offset)?;
    Ok(Meta::read(&bytes[..count]))
}

impl Reader {
    /// Opens a file, using the newer of its two meta pages. Ignores anything after the last page, such as a checksum.
    pub fn open(file: Arc<dyn DiskFile>) -> Result<Self, FileError> {
        let length = file.len()?;
        let mut metas: Vec<Meta> = Vec::new();
        if let Ok(first) = read_meta(&*file, 0)? {
            metas.push(first);
            metas.extend(read_meta(&*file, first.page_bytes.into())?);
        } else {
            // The page size is then unknown, so look for the second meta page at every possible size.
            let mut page_bytes = *PAGE_BYTES_RANGE.start();
            while page_bytes <= *PAGE_BYTES_RANGE.end() {
                metas.extend(read_meta(&*file, page_bytes.into())?.ok().filter(|meta| meta.page_bytes == page_bytes));
                page_bytes *= 2;
            }
        }
        let Some(meta) = metas.into_iter().max_by_key(|meta| meta.transaction) else {
            return Err(FileError::NotADatabase);
        };
        if !meta.page_bytes.is_power_of_two() || !PAGE_BYTES_RANGE.contains(&meta.page_bytes) {
            return corrupt(0, format!("pages of {} bytes", meta.page_bytes));
        }
        let page_bytes = u64::from(meta.page_bytes);
        if meta.pages < 2 || meta.pages > length / page_bytes {
            return corrupt(0, format!("a file of {length} bytes, expected {} pages of {page_bytes}", meta.pages));
        }
        Ok(Self { file, meta, page_bytes })
    }

    /// Length of the database, bytes: what follows in the file is no part of it.
    pub fn bytes(&self) -> u64 {
        self.meta.pages * self.page_bytes
    }

    /// The size of a page, bytes.
    pub fn page_bytes(&self) -> u64 {
        self.page_bytes
    }

    /// Returns the number of pages in the database, including overflow pages.
    pub fn pages(&self) -> u64 {
        self.meta.pages
    }

    /// Reads the bytes of one page without interpreting them.
    pub fn raw_page(&self, id: u64) -> Result<Vec<u8>, FileError> {
        if id >= self.meta.pages {
            return corrupt(id, format!("out of bounds: {}", self.meta.pages));
        }
        let mut bytes = vec![0; self.page_bytes as usize];
        self.fill(id, &mut bytes, 0)?;
        Ok(bytes)
    }

    /// Reads a page with its overflow.
    pub fn page(&self, id: u64) -> Result<Page, FileError> {
        let mut bytes = self.raw_page(id)?;
        let head = Head::read(&bytes).expect("a page is longer than its head");
        if head.id != id {
            return corrupt(id, format!("the page says that it is page {}", head.id));
        }
        let places = 1 + u64::from(head.overflow);
        if places > self.meta.pages - id || places * self.page_bytes > LARGE_PAGE_BYTES_MAX {
            return corrupt(id, format!("{} further pages, which is too many", head.overflow));
        }
        let first = bytes.len();
        bytes.resize((places * self.page_bytes) as usize, 0);
        self.fill(id, &mut bytes[first..], first as u64)?;
        Ok(Page { head, bytes })
    }

    /// Reads a page that another page refers to. Fails if the page was already visited.
    fn visit(&self, id: u64, visited: &mut Visited) -> Result<Page, FileError> {
        if id < 2 {
            return corrupt(id, format!("out of bounds: {}", self.meta.pages));
        }
        let page = self.page(id)?;
        match (id..=id + page.overflow()).find(|&place| !visited.visit(place)) {
            Some(place) => corrupt(place, "multiple references"),
            None => Ok(page),
        }
    }

    fn fill(&self, id: u64, target: &mut [u8], skipped: u64) -> Result<(), FileError> {
        let count = self.file.read_at(target, id * self.page_bytes + skipped)?;
        if count < target.len() { corrupt(id, "the end of the file") } else { Ok(()) }
    }

    /// The buckets, in the order of their names.
    pub fn buckets(&self) -> Result<Vec<Bucket>, FileError> {
        let mut visited = Visited::new(self.meta.pages);
        self.buckets_with(&mut visited)
    }

    fn buckets_with(&self, visited: &mut Visited) -> Result<Vec<Bucket>, FileError> {
        let mut buckets = Vec::new();
        let mut walk = Walk::begin(self, &BucketRoot::Page(self.meta.root), std::mem::take(visited))?;
        while let Some(Element { page, key: name, item }) = walk.next()? {
            let Item::Bucket { root, value, .. } = item else { return corrupt(page, "a pair outside of a bucket") };
            let root = match root {
                0 => BucketRoot::Inline(Arc::new(value[BUCKET_BYTES..].to_vec())),
                page => BucketRoot::Page(page),
            };
            if buckets.len() == BUCKETS_MAX {
                return corrupt(page, format!("more than {BUCKETS_MAX} buckets"));
            }
            buckets.push(Bucket { name: name.to_vec(), root });
        }
        *visited = walk.visited;
        Ok(buckets)
    }

    /// A bucket by its name.
    pub fn bucket(&self, name: &str) -> Result<Option<Bucket>, FileError> {
        Ok(self.buckets()?.into_iter().find(|bucket| bucket.name == name.as_bytes()))
    }

    /// A bucket's pairs.
    pub fn pairs(&self, bucket: &Bucket) -> Result<Pairs<'_>, FileError> {
        Ok(Pairs { walk: Walk::begin(self, &bucket.root, Visited::new(self.meta.pages))? })
    }

    /// Returns a bucket's highest key. It reads only the pages on the way to that key.
    pub fn last_key(&self, bucket: &Bucket) -> Result<Option<Vec<u8>>, FileError> {
        let mut walk = Walk::begin(self, &bucket.root, Visited::new(self.meta.pages))?;
        while let Some(Level { page, .. }) = walk.levels.last().filter(|level| level.page.count() > 0) {
            match page.item(page.count() - 1)? {
                (_, Item::Child(child)) => walk.descend(child)?,
                (key, _) => return Ok(Some(key.to_vec())),
            }
        }

        // The last leaf is empty, so only the other leaves can have keys.
        let (mut pairs, mut last) = (self.pairs(bucket)?, None);
        while let Some((key, _)) = pairs.next()? {
            last = Some(key.to_vec());
        }
        Ok(last)
    }

    /// Adds the pages and pairs of a bucket to `usage`.
    pub fn measure(&self, bucket: &Bucket, usage: &mut Usage) -> Result<(), FileError> {
        let mut walk = Walk::begin(self, &bucket.root, Visited::new(self.meta.pages))?;
        usage.count(&walk.levels[0].page, 1)?;
        walk.usage = Some(usage);
        walk.finish().map(drop)
    }

    /// The pages of all buckets and of the freelist itself.
    fn reachable(&self) -> Result<Visited, FileError> {
        let mut visited = Visited::new(self.meta.pages);
        for bucket in self.buckets_with(&mut visited)? {
            visited = Walk::begin(self, &bucket.root, visited)?.finish()?;
        }
        if self.meta.freelist != NO_FREELIST {
            self.visit(self.meta.freelist, &mut visited)?;
        }
        Ok(visited)
    }

    /// A test for unused pages. It walks the file, because etcd stores no freelist.
    pub fn unused(&self) -> Result<impl Fn(u64) -> bool, FileError> {
        let reachable = self.reachable()?;
        Ok(move |id| (2..self.meta.pages).contains(&id) && !reachable.is_visited(id))
    }

    /// Checks only the tree below one page.
    pub fn check_below(&self, id: u64) -> Result<(), FileError> {
        if id == self.meta.root {
            return self.reachable().map(drop);
        }
        Walk::begin(self, &BucketRoot::Page(id), Visited::new(self.meta.pages))?.finish().map(drop)
    }

    /// Checks all buckets and the freelist: every page must be referenced at most once, lie in bounds, have a known
    /// kind, and have its keys in order.
    pub fn check(&self) -> Result<(), FileError> {
        let mut visited = self.reachable()?;
        if self.meta.freelist == NO_FREELIST {
            return Ok(());
        }
        for page in self.page(self.meta.freelist)?.free_pages()? {
            if page < 2 || page >= self.meta.pages {
                return corrupt(page, "free, and out of bounds");
            }
            if visited.is_visited(page) {
                return corrupt(page, "reachable freed");
            }
            visited.visit(page);
        }
        match (2..self.meta.pages).find(|&page| !visited.is_visited(page)) {
            Some(page) => corrupt(page, "unreachable unfreed"),
            None => Ok(()),
        }
    }
}

/// A key and its value.
pub type Pair<'a> = (&'a [u8], &'a [u8]);

/// The pairs of a bucket, in key order.
pub struct Pairs<'a> {
    walk: Walk<'a>,
}

impl Pairs<'_> {
    /// The next pair; `None` at the end.
    #[expect(clippy::should_implement_trait, reason = "pairs are borrowed from the page at hand")]
    pub fn next(&mut self) -> Result<Option<Pair<'_>>, FileError> {
        match self.walk.next()? {
            None => Ok(None),
            Some(Element { key, item: Item::Value(value), .. }) => Ok(Some((key, value))),
            Some(Element { page, .. }) => corrupt(page, "a bucket within a bucket"),
        }
    }
}

/// An item of a leaf, and the number of that leaf (0: an inline one).
struct Element<'a> {
    page: u64,
    key: &'a [u8],
    item: Item<'a>,
}

/// A page on the way down.
struct Level {
    page: Page,
    /// The next element.
    next: usize,
}

/// A walk over the leaves of one tree.
struct Walk<'a> {
    reader: &'a Reader,
    levels: Vec<Level>,
    visited: Visited,
    last_key: Option<Vec<u8>>,
    usage: Option<&'a mut Usage>,
}

impl<'a> Walk<'a> {
    fn begin(reader: &'a Reader, root: &BucketRoot, visited: Visited) -> Result<Self, FileError> {
        let mut walk = Self { reader, levels: Vec::new(), visited, last_key: None, usage: None };
        match root {
            BucketRoot::Page(id) => walk.descend(*id)?,
            BucketRoot::Inline(bytes) => {
                let Some(head) = Head::read(bytes) else { return corrupt(0, "an inline bucket without its page") };
                if head.flags != FLAG_LEAF {
                    return corrupt(0, format!("flags {:x} in an inline bucket", head.flags));
                }
                walk.levels.push(Level { page: Page { head: Head { id: 0, ..head }, bytes: bytes.to_vec() }, next: 0 });
            }
        }
        Ok(walk)
    }

    fn descend(&mut self, id: u64) -> Result<(), FileError> {
        if self.levels.len() == DEPTH_MAX {
            return corrupt(id, format!("a tree of more than {DEPTH_MAX} levels"));
        }
        let page = self.reader.visit(id, &mut self.visited)?;
        if !matches!((page.kind(), page.count()), (PageKind::Branch, 1..) | (PageKind::Leaf, _)) {
            let Head { flags, count, .. } = page.head;
            return corrupt(id, format!("flags {flags:x} and {count} elements, expected a branch or leaf"));
        }
        if let Some(usage) = &mut self.usage {
            usage.count(&page, self.levels.len() + 1)?;
        }
        self.levels.push(Level { page, next: 0 });
        Ok(())
    }

    /// Walks to the end.
    fn finish(mut self) -> Result<Visited, FileError> {
        while self.next()?.is_some() {}
        Ok(self.visited)
    }

    fn next(&mut self) -> Result<Option<Element<'_>>, FileError> {
        while let Some(Level { page, next }) = self.levels.last_mut() {
            if *next == page.count() {
                self.levels.pop();
                continue;
            }
            *next += 1;
            let (_, Item::Child(child)) = page.item(*next - 1)? else { break };
            self.descend(child)?;
        }
        let Some(Level { page, next }) = self.levels.last() else { return Ok(None) };
        let (key, item) = page.item(next - 1)?;
        if self.last_key.as_deref().is_some_and(|last| key <= last) {
            return corrupt(page.head.id, "keys out of order");
        }
        key.clone_into(self.last_key.get_or_insert_default());
        Ok(Some(Element { page: page.head.id, key, item }))
    }
}
