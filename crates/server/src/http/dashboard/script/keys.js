// This file reads keys through the v3 and v2 APIs.

const CHILDREN_MAX = 200;

/** @typedef {{ name: Uint8Array, isFolder: boolean }} Entry */

let isLeaderless = false;

/**
 * Reads a range of keys. Without a leader the read is serializable, so that a member answers from its own data.
 * @param {RangeRequest} body
 * @param {Parser} [parse]
 */
const range = (body, parse) => call("/v3/kv/range", { ...body, serializable: isLeaderless }, parse);

/**
 * Returns the text that tells the user why the keys below a prefix cannot be read.
 * @param {unknown} error
 */
const listingFailure = error =>
  `${reason(error)}${/permission denied/.test(messageOf(error)) ? " Type a prefix that this user may read." : ""}`;

/**
 * Reads the newest version of a key.
 * @param {Uint8Array} key
 * @returns {Promise<{ kv: KeyValue | undefined, revision: number }>}
 */
async function newest(key) {
  const { kvs = [], header } = await range({ key: base64(key) });
  return { kv: kvs[0], revision: Number(header.revision) };
}

/**
 * Reads the next entries below a prefix. A folder counts as one entry, and all its keys are skipped at once.
 * @param {Uint8Array} prefix
 * @param {Uint8Array} start
 * @returns {Promise<{ found: Entry[], next?: Uint8Array }>}
 */
async function children(prefix, start) {
  const range_end = base64(prefix.length ? prefixEnd(prefix) : Uint8Array.of(0));
  /** @type {Entry[]} */
  const found = [];

  for (;;) {
    const { kvs = [], more } = await range({ key: base64(start), range_end, limit: "500", keys_only: true });
    for (const kv of kvs) {
      const key = bytesOf(kv.key);
      const slash = key.indexOf(47, prefix.length);
      const last = found.at(-1);
      if (last?.isFolder && startsWith(key, last.name)) continue;
      if (found.length === CHILDREN_MAX) return { found, next: start };

      const isFolder = slash >= 0 && slash + 1 < key.length;
      const name = isFolder ? key.slice(0, slash + 1) : key;
      found.push({ name, isFolder });
      start = isFolder ? prefixEnd(name) : Uint8Array.from([...key, 0]);
    }
    if (!more) return { found };
  }
}

/**
 * Reads a node of the v2 tree without a login, because the v2 API takes only passwords and the page keeps none.
 * @param {string} path
 */
async function nodeOfV2(path) {
  const names = path
    .split("/")
    .filter(name => name)
    .map(encodeURIComponent);
  const [base] = bases();
  await check(base);

  const response = await request(`${base}/v2/keys/${names.join("/")}?sorted=true`, { credentials: "omit" });
  /** @type {V2Reply} */
  const answer = await response.json().catch(() => ({ message: "This member does not serve the v2 API." }));
  if (!response.ok) {
    throw new Refused(
      response.status === 401 ? "The page cannot log in to the v2 API. Read these keys with etcdctl." : answer.message,
    );
  }
  return answer.node;
}
