// This file finds the locks and elections among the scanned keys, and determines which clients hold them.
//
// A claim is a key that is named after its own lease, in hexadecimal. The rules are those of crates/client:
//
//   kind             claim                the claim holds if
//   lock, election   NAME/LEASE           no older key is below NAME/
//   read-write lock  NAME/write/LEASE     no older key is below NAME/
//                    NAME/read/LEASE      no older key is below NAME/write/
//   semaphore        NAME/holders/LEASE   fewer older keys are below NAME/holders/ than NAME/limit says
//   double barrier   NAME/waiters/LEASE   never
//
// Clients wait for every older key in these directories, not only for claims. Keys alone cannot tell a plain lock whose
// name ends in /read, /write, /holders or /waiters from the other kinds, so the page shows it as the other kind.

/** @typedef {"lock" | "election" | "read-write lock" | "semaphore" | "double barrier"} QueueKind */

/**
 * @typedef {object} Queue
 * @property {QueueKind} kind
 * @property {ByteString} directory All keys of the queue are in this directory.
 * @property {Stored[]} claims The oldest claim comes first.
 */

/**
 * @typedef {object} Verdict
 * @property {(claim: Stored) => boolean} [holds] This function is absent if the holders are not known.
 * @property {string} [doubt] This text says why the holders are not known.
 * @property {Stored} [blocker] The oldest claim waits for this key, which is not a claim of the queue.
 * @property {number} [limit] A semaphore admits this many holders.
 */

/** @type {Map<string, QueueKind>} */
const KINDS_BY_DIRECTORY = new Map([
  ["read/", "read-write lock"],
  ["write/", "read-write lock"],
  ["holders/", "semaphore"],
  ["waiters/", "double barrier"],
]);

/** @type {(one: Stored, other: Stored) => number} */
const byCreation = (one, other) => Number(one.created - other.created);

/**
 * Some services name their instances after the lease, so a key with an instance's address is not a claim.
 * @param {Stored} stored
 */
function isClaim(stored) {
  const { key, lease } = stored;
  if (!lease) return false;

  // Go writes a negative ID with a sign, and Rust writes its two's complement.
  const names = [hex(lease), BigInt.asUintN(64, BigInt(lease)).toString(16)];
  return names.some(name => key.endsWith(`/${name}`)) && addressOf(stored) === undefined;
}

/** @param {Scan} scan */
function queuesOf(scan) {
  /** @type {Map<string, Queue>} */
  const queues = new Map();

  for (const claim of scan.keys.filter(isClaim)) {
    // Only a candidate of an election has a value.
    const own = directoryOf(claim.key);
    const parent = directoryOf(own.slice(0, -1));
    const special = parent && !claim.value ? KINDS_BY_DIRECTORY.get(own.slice(parent.length)) : undefined;
    const directory = special ? parent : own;
    const kind = special || "lock";

    const id = `${kind} ${directory}`;
    const queue = queues.get(id) || { kind, directory, claims: [] };
    queue.claims.push(claim);
    if (claim.value) queue.kind = "election";
    queues.set(id, queue);
  }

  for (const { claims } of queues.values()) claims.sort(byCreation);
  return [...queues.values()];
}

/** @type {(queue: Queue, claim: Stored) => boolean} */
const isReader = ({ kind, directory }, { key }) => kind === "read-write lock" && key.startsWith(`${directory}read/`);

/**
 * Decides which claims of a queue hold it.
 * @param {Scan} scan
 * @param {Queue} queue
 * @returns {Verdict}
 */
function verdictOf(scan, queue) {
  const { kind, directory, claims } = queue;
  if (kind === "double barrier") return {};
  if (!hasAllOf(scan, directory)) return { doubt: "The dashboard did not read all keys under this name." };

  const keys = scan.keys.filter(({ key }) => key.startsWith(directory)).sort(byCreation);
  /** @param {string} name */
  const keysIn = name => keys.filter(({ key }) => key.startsWith(directory + name));

  const limit = kind === "semaphore" ? Number(keys.find(({ key }) => key === `${directory}limit`)?.value) : 1;
  if (!Number.isInteger(limit) || limit < 1) return { doubt: "The semaphore's limit key does not contain a valid number." };

  // A claim holds if fewer than `limit` of the keys that it waits for are older.
  const writers = keysIn("write/");
  const rivals = kind === "semaphore" ? keysIn("holders/") : keys;
  /** @param {Stored} claim */
  const awaited = claim => (isReader(queue, claim) ? writers : rivals);
  /** @param {Stored} claim */
  const holds = claim => claim.created <= (awaited(claim).at(limit - 1) ?? claim).created;

  return {
    holds,
    blocker: holds(claims[0]) ? undefined : awaited(claims[0])[0],
    limit: kind === "semaphore" ? limit : undefined,
  };
}
