// This file keeps the list of members up to date and collects each member's status and samples.

/**
 * Loads the hour of measurements that each member keeps. They fill the charts after a reload or a pause of the page.
 * @param {Seen} seen
 * @param {string} base
 */
async function loadHistory(seen, base) {
  const response = await request(`${base}/dashboard/history`, { headers: authorization() });
  // The next look asks again. If the token has expired, the next call shows the login form.
  seen.lacksHistory = response.status === 401;
  if (!response.ok) return;

  /** @type {HistoryReply} */
  const { interval_seconds: interval, columns, rows } = await response.json();
  if (!rows.length) return;

  const now = Date.now() / 1000;
  const newest = present(rows.at(-1))[0];
  // The newest row is at most one interval old, unless the clocks of the member and this machine differ.
  const shift = newest > now || newest < now - 2 * interval ? now - newest : 0;
  const samples = rows.map(values => {
    const entries = columns.map((column, at) => [column, values[at] ?? undefined]);
    /** @type {HistoryRow} */
    const sample = Object.fromEntries(entries);
    return { ...sample, from: sample.time + shift - interval, to: sample.time + shift };
  });

  // The member's samples replace the page's own samples of the same time.
  const [first, last] = [samples[0].from, present(samples.at(-1)).to];
  seen.samples = [
    ...seen.samples.filter(sample => sample.to <= first),
    ...samples,
    ...seen.samples.filter(sample => sample.from >= last - interval / 2 && sample.to > last),
  ];
}

/**
 * Looks at one member. A member that hangs keeps its last state until the look times out, and delays no other member.
 *
 * The members answer at different times, so under load their indexes differ although none of them lags. A member is
 * behind only if it lacks entries that another member had applied before this look began.
 * @param {Seen} seen
 * @param {number} reached This is the highest applied index of the earlier looks at all members.
 */
async function lookAt(seen, reached) {
  if (seen.isAsked) return;
  seen.isAsked = true;

  let failure = "unreachable";
  let refusedToken;
  const used = token;
  const { ID } = seen.member;
  const urls = basesOf(seen.member).sort((one, other) => Number(other === seen.base) - Number(one === seen.base));
  for (const base of new Set(ID === homeId ? ["", ...urls] : urls)) {
    try {
      const look = await check(base);
      const { last } = seen;
      if (look.id !== ID && base) failure = "not confirmed";
      if (look.id !== ID) continue;
      const status = await ask(base, "/v3/maintenance/status", {});
      if (status.header.member_id !== ID) continue;

      const sample = last && sampleOf(last, look);
      if (sample) seen.samples.push(sample);
      if (seen.lacksHistory || !(last && look.at - last.at < RECENT_SECONDS)) {
        await check(base)
          .then(() => loadHistory(seen, base))
          .catch(() => {});
      }
      seen.samples = seen.samples.filter(sample => sample.to > look.at - 3700);

      const behind = Math.max(0, reached - Number(status.raftAppliedIndex || 0));
      Object.assign(seen, { base, status, behind, last: look, failure: "", refusedToken, lostAt: undefined, isAsked: false });
      failing.delete(base);
      if (knowsLeader(seen)) adrift.delete(base);
      else adrift.add(base);
      return;
    } catch (error) {
      failing.add(base);

      if (error instanceof Stranger && base === (seen.base ?? base)) failure = "not confirmed";
      if (isTimeout(error)) failure = "not responding";
      if (error instanceof Refused) failure = isLoginRefusal(error) ? "login required" : error.message;
      if (isLoginRefusal(error)) refusedToken = used;
      // A member that refuses or hangs does so at its other URLs, too.
      if (error instanceof Refused || (isTimeout(error) && base === seen.base)) break;
    }
  }

  Object.assign(seen, { status: undefined, failure, refusedToken, lostAt: seen.lostAt || new Date(), isAsked: false });
}

/**
 * Replaces the list of members, and keeps the records of the members that stay.
 * @param {Member[]} listed
 */
function takeMembers(listed) {
  for (const member of listed) {
    const seen = members.get(member.ID) || { samples: [] };
    members.set(member.ID, Object.assign(seen, { member }));
  }

  for (const id of members.keys()) if (!listed.some(member => member.ID === id)) members.delete(id);
}

const sortedMembers = () =>
  [...members.values()].sort((one, other) =>
    (one.member.name || "").localeCompare(other.member.name || "", "en", { numeric: true }),
  );

/** @param {Int64} id */
const nameOf = id => members.get(id)?.member.name || hex(id);

/** @param {Seen} seen */
const quotaOf = ({ status, last }) =>
  Number(last?.metrics.sums.etcd_server_quota_backend_bytes || status?.dbSizeQuota || 0);

/** @param {Seen} seen */
const inUse = ({ status, last }) =>
  Number(last?.metrics.sums.etcd_mvcc_db_total_size_in_use_in_bytes || status?.dbSizeInUse || 0);

/** @param {Pick<Seen, "status">} seen */
const knowsLeader = ({ status }) => Boolean(status?.leader) && status?.leader !== "0";

/**
 * Returns the reply to a call of the poll, or none if it fails. If a member has refused the call, the page notes why.
 * @template Answer
 * @param {Promise<Answer>} asked
 */
async function unlessFailing(asked) {
  try {
    return [await asked];
  } catch (error) {
    if (!isTransient(error)) pollRefusal = reason(error);
    return [];
  }
}

/** @param {StatusReply[]} statuses */
function takeStatuses(statuses) {
  const newestFirst = statuses.toSorted((one, other) => Number(other.raftTerm || 0) - Number(one.raftTerm || 0));
  const led = newestFirst.find(status => knowsLeader({ status }));
  isLeaderless = !led;
  leaderId = led?.leader ?? "";
  raftTerm = Number((led ?? newestFirst[0]).raftTerm || 0);

  heardAt = Date.now();
  const revision = Math.max(...statuses.map(({ header }) => Number(header.revision || 0)));
  if (revision < storeRevision) mayHaveGoneBack = true;
  storeRevision = revision;
  const looks = [...processes.values()].map(({ look }) => look);
  compactRevision = Math.max(...looks.map(({ metrics }) => metrics.sums.etcd_debugging_mvcc_compact_revision || 0));
}

/**
 * Reads the list of members, looks at each of them, and updates the page's record of its connection.
 * @param {number} waitMs A member that takes longer keeps its last state meanwhile.
 */
async function lookAtAll(waitMs) {
  pollRefusal = "";
  const [answer] = await unlessFailing(call("/v3/cluster/member/list", {}));
  if (needsLogin) return;
  if (answer) takeMembers(answer.members || []);

  const all = [...members.values()];
  const reached = Math.max(0, ...all.map(({ status }) => Number(status?.raftAppliedIndex || 0)));
  await Promise.race([Promise.all(all.map(seen => lookAt(seen, reached))), delay(waitMs)]);

  const statuses = all.flatMap(({ status }) => status ?? []);
  // A member that is slow to give its first status has not failed yet.
  const haveFailed = all.every(seen => seen.failure);
  // If a load balancer sends each request to another member, no look at one member succeeds.
  if (answer && haveFailed) statuses.push(...(await unlessFailing(call("/v3/maintenance/status", {}))));

  isConnected = statuses.length > 0;
  isLost = !isConnected && haveFailed;
  if (isConnected) takeStatuses(statuses);
}
