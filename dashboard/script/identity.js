// This file chooses the addresses at which the dashboard calls the members, and checks that they lead to this cluster.
//
// An advertised URL may lead the browser to another cluster, and a tunnel may be moved while the page is open. IDs do
// not tell clusters apart, because equal peer URLs give equal IDs. The dashboard therefore identifies server processes
// by their metrics, which it can read without a token. The first process at the page's own address defines the cluster.
// The dashboard accepts another process only if its term, log position and data match those of a known process. If no
// known process is left, as after a restart of all members, the timeline decides.
//
// A "base" is the start of a request's URL: "" for the page's own address, or the origin of a client URL.

const CALL_LIMIT_MS = 5000;
const RECENT_SECONDS = (3 * INTERVAL_MS) / 1000;

/**
 * This record holds the page's knowledge of one member.
 * @typedef {object} Seen
 * @property {Member} member
 * @property {Sample[]} samples
 * @property {string} [base] The member last answered at this address.
 * @property {StatusReply} [status] The status is absent while the member does not answer.
 * @property {Look} [last]
 * @property {number} [behind] The member lacked at least this many log entries when it gave its status.
 * @property {string} [failure]
 * @property {Date} [lostAt]
 * @property {string} [refusedToken] The member refused this token at the last look.
 * @property {boolean} [isAsked] A look at the member is in progress.
 * @property {boolean} [lacksHistory] The member refused the last request for its history.
 */

/** @typedef {Map<string, { look: Look, isSettled: boolean }>} Processes */

/** The page cannot confirm that the server at an address belongs to this cluster. */
class Stranger extends Error {}

/** This member last answered at the page's own address. */
let homeId = "";
/** The server at the page's own address has another timeline, or none that the page could compare. */
let isHomeStrange = false;
/** @type {Int64 | undefined} */
let clusterId = "";
/** The ID of the cluster's timeline is random, so it differs between clusters with equal flags, and in a copy. */
let timeline = "";

/** Returns the ID by which `--only-cluster` names this cluster. */
const clusterName = () => timeline || hex(clusterId);

/** @type {Map<Int64, Seen>} */
const members = new Map();

/**
 * The last request to each of these bases failed.
 * @type {Set<string>}
 */
const failing = new Set();

/**
 * The member at each of these bases knows no leader, so its data may be stale.
 * @type {Set<string>}
 */
const adrift = new Set();

/**
 * Each known process has its last look here. A process that is not settled is compared again at every look.
 * @type {Processes}
 */
const processes = new Map();

/**
 * This map holds the check in progress for each base.
 * @type {Map<string, Promise<Look>>}
 */
const checks = new Map();

/** @param {{ hostname: string }} address */
const isLoopback = ({ hostname }) =>
  /^(127(\.\d+){3}|0\.0\.0\.0|\[::1?\]|\[::ffff:7f\w\w:\w+\]|(.+\.)?localhost\.?)$/.test(hostname);

/** @param {Member | undefined} member */
const urlsOf = member =>
  (member?.clientURLs || []).filter(url => /^https?:/.test(url) && URL.canParse(url)).map(url => new URL(url));

/**
 * Returns the bases at which the browser may reach a member. A loopback URL is useless to a browser on another machine
 * or behind a tunnel, and a token from an https page must not travel in plain text.
 * @param {Member} member
 */
function basesOf(member) {
  const isLocal =
    isLoopback(location) &&
    urlsOf(members.get(homeId)?.member).some(url => isLoopback(url) && url.port === location.port);
  const usable = urlsOf(member).filter(
    url => (isLocal || !isLoopback(url)) && (url.protocol === "https:" || location.protocol === "http:"),
  );
  return usable.map(url => (url.origin === location.origin ? "" : url.origin));
}

/**
 * Returns 0 for a base that serves current data, and a higher number for a worse one.
 * @param {string} base
 */
const troubleOf = base => (failing.has(base) ? 2 : Number(adrift.has(base)));

/** Returns the bases at which members were recognised, the best first. */
function bases() {
  const all = new Set(["", ...[...members.values()].map(seen => seen.base || "")]);
  return [...all].sort((one, other) => troubleOf(one) - troubleOf(other));
}

/**
 * Fetches without following redirects, which would lead to an address that the page has not checked.
 * @param {string} url
 * @param {RequestInit} [options]
 */
const request = (url, options) =>
  fetch(url, { redirect: "error", cache: "no-store", signal: AbortSignal.timeout(CALL_LIMIT_MS), ...options });

/**
 * @param {string} base
 * @returns {Promise<Look>}
 */
async function readLook(base) {
  const response = await request(`${base}/metrics`);
  if (!response.ok) throw new Error(response.statusText);

  const metrics = parseMetrics(await response.text());
  const { id, sums } = metrics;
  return {
    metrics,
    id,
    at: Date.now() / 1000,
    process: `${id} ${sums.process_start_time_seconds}`,
    digest: sums.quorate_state_digest,
    term: sums.quorate_raft_term,
    applied: sums.etcd_server_proposals_applied_total,
    lastIndex: sums.quorate_raft_last_index,
  };
}

/**
 * Takes a new look at a known process of another member, at the page's own address if possible.
 * @param {Look} look
 */
async function witnessOf(look) {
  /** @param {Look} other */
  const isWitness = other => processes.has(other.process) && other.id !== look.id;

  // A load balancer at the page's own address may offer the members in turn.
  for (let tries = 0; tries <= look.metrics.peers.size; tries++) {
    const other = await readLook("").catch(() => undefined);
    if (!other) break;
    if (isWitness(other)) return other;
  }

  const others = bases()
    .filter(Boolean)
    .map(base => readLook(base).then(other => (isWitness(other) ? other : Promise.reject())));
  return Promise.any(others).catch(() => undefined);
}

/**
 * Two members of one cluster are connected and in the same term, their logs end at the same place, and equal applied
 * indexes mean equal data. The looks at the witness before and after `look` allow for writes in between.
 * @param {Look} before
 * @param {Look} look
 * @param {Look} after
 */
function agrees(before, look, after) {
  return (
    look.metrics.peers.has(hex(after.id)) &&
    after.metrics.peers.has(hex(look.id)) &&
    look.term === after.term &&
    look.at - before.at < RECENT_SECONDS &&
    before.applied <= look.lastIndex &&
    look.applied <= after.lastIndex &&
    [before, after].every(({ applied, digest }) => applied !== look.applied || digest === look.digest)
  );
}

/** @param {Look} look */
const hasOurTimeline = look => Boolean(timeline) && look.metrics.timeline === timeline;

/**
 * Decides whether the process of a look belongs to this cluster, and records the result in `processes`.
 * @param {string} base
 * @param {Look} look
 * @param {Processes} earlier This is a copy of `processes` from before the look began.
 */
async function recognise(base, look, earlier) {
  const isHome = base === "";
  /** @param {boolean} isSettled */
  const accept = isSettled => Boolean(processes.set(look.process, { look, isSettled }));

  if (!look.id || look.digest === undefined) return false;
  if (timeline && look.metrics.timeline && !hasOurTimeline(look)) return false;
  if (processes.get(look.process)?.isSettled || (isHome && !processes.size)) return accept(true);

  const after = await witnessOf(look);
  if (after) {
    const witness = earlier.get(after.process);
    const entry = processes.get(after.process);
    if (entry) processes.set(after.process, { ...entry, look: after });

    // Agreement on an empty store proves little, so such a process stays under comparison.
    if (witness && agrees(witness.look, look, after)) return accept(isHome || (witness.isSettled && look.digest > 0));
    if (!processes.get(look.process)?.isSettled) processes.delete(look.process);
    return processes.has(look.process);
  }

  const own = processes.get(look.process);
  if (own) return accept(own.isSettled);
  if (!(isHome || members.get(look.id)?.base === base) || !hasOurTimeline(look)) return false;

  // An earlier copy of a data directory has the same timeline.
  mayHaveGoneBack = true;
  return accept(true);
}

/**
 * Looks at an address, and fails unless a process of this cluster answers there.
 * @param {string} base
 */
async function identify(base) {
  const earlier = new Map(processes);
  const look = await readLook(base).catch(error => {
    if (base === "") isHomeStrange = false;
    throw error;
  });

  const isKnown = await recognise(base, look, earlier);
  if (base === "") isHomeStrange = !isKnown && !hasOurTimeline(look);
  if (!isKnown) throw new Stranger();
  if (base === "") homeId = look.id;
  timeline ||= look.metrics.timeline;
  return look;
}

/**
 * Every call begins with this check, because the process at an address can change. Concurrent calls share one check.
 * @param {string} base
 */
function check(base) {
  if (!checks.has(base)) {
    checks.set(
      base,
      identify(base).finally(() => checks.delete(base)),
    );
  }
  return present(checks.get(base));
}

/**
 * Detects most changes of the process between a check and its call.
 * @param {ReplyHeader | undefined} header
 */
function checkHeader(header) {
  clusterId ||= header?.cluster_id;
  if (header?.cluster_id && header.cluster_id !== clusterId) throw new Stranger();
}
