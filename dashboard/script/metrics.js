// This file parses a member's /metrics and computes rates and percentiles from two scrapes.

/**
 * @typedef {object} Metrics
 * @property {Record<string, number>} sums Each metric is summed over all its labels.
 * @property {Record<string, Record<string, number>>} buckets Each histogram maps its upper bounds to counts.
 * @property {Set<string>} peers The member is connected to the members with these hexadecimal IDs.
 * @property {string} version
 * @property {string} timeline The ID is hexadecimal, or empty if the member reports none.
 * @property {Int64} id
 */

/**
 * A look is one reading of the metrics at an address.
 * @typedef {object} Look
 * @property {Metrics} metrics
 * @property {Int64} id
 * @property {number} at The time is in seconds since 1970.
 * @property {string} process The member's ID and its start time identify the process.
 * @property {number | undefined} digest
 * @property {number} term
 * @property {number} applied
 * @property {number} lastIndex
 */

/**
 * A sample holds a member's measurements between two times, which are in seconds since 1970.
 * @typedef {Measurements & { from: number, to: number }} Sample
 */

const LINE = /^([a-zA-Z_:][\w:]*)(?:\{(.*)\})? (\S+)$/;

/** @param {string} text */
function parseMetrics(text) {
  /** @type {Metrics} */
  const found = { sums: {}, buckets: {}, peers: new Set(), version: "", timeline: "", id: "" };

  for (const line of text.split("\n")) {
    const match = LINE.exec(line);
    if (!match) continue;

    const [, name, labels = "", value] = match;
    if (name.endsWith("_bucket")) {
      const bound = present(/le="([^"]+)"/.exec(labels))[1];
      const kept = (found.buckets[name] ||= {});
      kept[bound] = (kept[bound] || 0) + Number(value);
    } else {
      found.sums[name] = (found.sums[name] || 0) + Number(value);
      if (name === "quorate_build_info") found.version = present(/version="([^"]+)"/.exec(labels))[1];
      if (name === "quorate_timeline_info") found.timeline = present(/timeline="(\w+)"/.exec(labels))[1];
      if (name === "etcd_server_id") found.id = String(BigInt(`0x${present(/server_id="(\w+)"/.exec(labels))[1]}`));
      if (name === "etcd_network_active_peers" && value === "1") {
        found.peers.add(present(/Remote="([^"]+)"/.exec(labels))[1]);
      }
      if (name === "grpc_server_handled_total" && !labels.includes('grpc_code="OK"')) {
        found.sums.failed = (found.sums.failed || 0) + Number(value);
      }
    }
  }

  return found;
}

/**
 * Returns the 99th percentile of the values that a histogram counted between two looks.
 * @param {Metrics} before
 * @param {Metrics} after
 * @param {string} name
 */
function percentile99(before, after, name) {
  const counts = Object.entries(after.buckets[name] || {}).map(([bound, value]) => [
    bound === "+Inf" ? Infinity : Number(bound),
    value - (before.buckets[name]?.[bound] || 0),
  ]);
  counts.sort(([one], [other]) => one - other);

  // The result is interpolated linearly within the bucket that holds the percentile.
  const wanted = (counts.at(-1)?.[1] || 0) * 0.99;
  let below = 0;
  let floor = 0;
  for (const [bound, reached] of wanted ? counts : []) {
    if (reached >= wanted) {
      return bound === Infinity ? floor : floor + ((bound - floor) * (wanted - below)) / (reached - below);
    }
    [below, floor] = [reached, bound];
  }
  return undefined;
}

/**
 * Returns the measurements between two looks, or undefined if the member restarted in between.
 * @param {Look} before
 * @param {Look} after
 * @returns {Sample | undefined}
 */
function sampleOf(before, after) {
  /** @param {string} name */
  const grown = name => (after.metrics.sums[name] || 0) - (before.metrics.sums[name] || 0);
  const seconds = after.at - before.at;
  if (grown("grpc_server_handled_total") < 0 || grown("process_start_time_seconds") > 1) return undefined;

  return {
    from: before.at,
    to: after.at,
    requests: grown("grpc_server_handled_total") / seconds,
    failed: Math.max(0, grown("failed")) / seconds,
    latency: percentile99(before.metrics, after.metrics, "etcd_server_request_duration_seconds_bucket"),
    sync: percentile99(before.metrics, after.metrics, "etcd_disk_wal_fsync_duration_seconds_bucket"),
    bytes: after.metrics.sums.etcd_mvcc_db_total_size_in_use_in_bytes,
  };
}
