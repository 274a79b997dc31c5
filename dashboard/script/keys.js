// This file reads keys through the v3 and v2 APIs.

const CHILDREN_MAX = 200;

/** @typedef {{ name: Uint8Array, keys: number }} Entry `keys` is the number of keys in a directory, and 0 for a key. */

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
  `${reason(error)}${isDenied(error) ? " Enter a prefix that you have permission to read." : ""}`;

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
 * Reads the next entries below a prefix, or the next keys there that contain a text.
 * @param {Uint8Array} prefix
 * @param {Uint8Array} start
 * @param {Uint8Array} contains
 * @returns {Promise<{ found: Entry[], next?: Uint8Array, revision: number }>}
 */
async function children(prefix, start, contains) {
  const polled = storeRevision;
  const { entries = [], next, header } = await call("/v3/quorate/browse", {
    key: base64(start),
    range_end: base64(prefixEnd(prefix)),
    depth: prefix.length,
    limit: CHILDREN_MAX,
    contains: base64(contains),
    serializable: isLeaderless,
  });

  const found = entries.map(({ name, keys }) => ({ name: bytesOf(name), keys: Number(keys || 0) }));
  // The header may be newer than the entries, but the last poll is not.
  const revision = Math.min(polled, Number(header.revision));
  return { found, next: next ? bytesOf(next) : undefined, revision };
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
      response.status === 401 ? "The dashboard cannot log in to the v2 API. Read these keys with etcdctl." : answer.message,
    );
  }
  return answer.node;
}
