// This file reads the keys under a prefix at one revision, with a bounded number of requests and bytes.
//
// A keys-only reply has no leases, so the scan reads values too. A request can limit the number of keys but not their
// size, so the scan stops reading a reply that is too long.

const SCAN_REQUESTS_MAX = 12;
const PAGE_KEYS_MAX = 1000;
const PAGE_BYTES_MAX = 256 << 10;
/** After this many pages without a wanted key in one top directory, the scan skips the rest of that directory. */
const BARREN_PAGES_MAX = 3;

/**
 * Each character of this string is one byte, so that keys are cheap to compare and to cut.
 * @typedef {string} ByteString
 */

/**
 * @typedef {object} Stored
 * @property {ByteString} key
 * @property {ByteString} value
 * @property {bigint} created This revision created the key.
 * @property {Int64} [lease]
 */

/**
 * @typedef {object} Scan
 * @property {ByteString} prefix
 * @property {Stored[]} keys The keys are in ascending order.
 * @property {ByteString[]} gaps Unread keys may follow each of these keys.
 * @property {ByteString[]} skipped The scan read only the start of these directories.
 * @property {ByteString[]} large The scan has these keys without their values and leases.
 * @property {boolean} isCut The scan stopped before the end of the prefix.
 * @property {number} requests
 * @property {Int64} [revision]
 */

/** @typedef {Partial<RangeReply> & { isBeforeLargeKey?: boolean }} Page */

/** @param {ByteString} text */
const rawBytes = text => Uint8Array.from(text, c => c.charCodeAt(0));

/**
 * Returns the key up to and including its last slash, or "" if it has none.
 * @param {ByteString} key
 */
const directoryOf = key => key.slice(0, key.lastIndexOf("/") + 1);

/**
 * Parses the reply to a range request. Of a reply that is too long, it returns the complete keys at the start.
 * @param {Response} response
 * @returns {Promise<Page>}
 */
async function parsePage(response) {
  const reader = present(response.body).pipeThrough(new TextDecoderStream()).getReader();
  let text = "";
  while (text.length <= PAGE_BYTES_MAX) {
    const { value, done } = await reader.read();
    if (done) return JSON.parse(text);
    text += value;
  }
  await reader.cancel();

  // Keys and values are base64, so this separator occurs only between two entries of `kvs`.
  const end = text.lastIndexOf("},{", PAGE_BYTES_MAX) + 1;
  const start = end ? JSON.parse(`${text.slice(0, end)}]}`) : {};
  return { ...start, more: true, isBeforeLargeKey: end < PAGE_BYTES_MAX / 2 };
}

/**
 * Returns the longest directory that contains both keys.
 * @param {ByteString} one
 * @param {ByteString} other
 */
function commonDirectory(one, other) {
  let length = 0;
  while (length < one.length && one[length] === other[length]) length++;
  return directoryOf(one.slice(0, length));
}

/**
 * Reads the keys below a prefix. If a full page has no wanted key, the scan skips the rest of that page's directory, so
 * that a large directory such as Kubernetes' /registry/ does not hide the keys after it.
 * @param {Uint8Array} prefix
 * @param {(stored: Stored) => boolean} isWanted
 * @param {() => boolean} isDropped The scan ends early if the caller does not need its result.
 */
async function scanKeys(prefix, isWanted, isDropped) {
  /** @type {Scan} */
  const scan = { prefix: atob(base64(prefix)), keys: [], gaps: [], skipped: [], large: [], isCut: true, requests: 0 };
  const range_end = base64(prefixEnd(prefix));
  /** @type {Map<ByteString, number>} */
  const barrenPages = new Map();
  let start = scan.prefix || "\0";
  let isAtLargeKey = false;

  while (scan.requests < SCAN_REQUESTS_MAX && !isDropped()) {
    const limit = String(isAtLargeKey ? 1 : PAGE_KEYS_MAX);
    /** @type {Page} */
    const page = await range(
      { key: btoa(start), range_end, limit, keys_only: isAtLargeKey, revision: scan.revision },
      parsePage,
    );
    scan.requests++;
    scan.revision ||= page.header?.revision;

    const keys = (page.kvs || []).map(({ key, value = "", create_revision = "0", lease }) => ({
      key: atob(key),
      value: atob(value),
      created: BigInt(create_revision),
      lease,
    }));
    scan.keys.push(...keys);
    if (isAtLargeKey) scan.large.push(...keys.map(({ key }) => key));
    if (!page.more) return { ...scan, isCut: false };

    // A key whose name alone is too long for a page ends the scan.
    if (isAtLargeKey && !keys.length) break;
    const isFull = !isAtLargeKey && !page.isBeforeLargeKey;
    isAtLargeKey = Boolean(page.isBeforeLargeKey);
    const last = keys.at(-1)?.key;
    if (last === undefined) continue;
    start = `${last}\0`;
    if (!isFull || keys.some(isWanted)) continue;

    // A slash right after the prefix belongs to the top directory's name, as in /registry/.
    const top = last.slice(0, last.indexOf("/", scan.prefix.length + 1) + 1);
    const barren = (barrenPages.get(top) || 0) + 1;
    barrenPages.set(top, barren);
    const directory = barren < BARREN_PAGES_MAX ? commonDirectory(keys[0].key, last) : top;
    if (!top || !directory.startsWith(top)) continue;

    scan.gaps.push(last);
    scan.skipped = [...scan.skipped.filter(inner => !inner.startsWith(directory)), directory];
    start = atob(base64(prefixEnd(rawBytes(directory))));
  }

  scan.gaps.push(scan.keys.at(-1)?.key ?? "");
  return scan;
}

/**
 * Returns whether the scan has all keys of a directory. The scan must have at least one key of that directory.
 * @param {Scan} scan
 * @param {ByteString} directory
 */
const hasAllOf = (scan, directory) => directory.startsWith(scan.prefix) && !scan.gaps.some(key => key.startsWith(directory));
