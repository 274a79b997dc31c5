// This file builds the table rows of the Clients page from the replies of all members.

/** Each table has at most this many rows. */
const CLIENT_ROWS_MAX = 50;

/**
 * Returns the targets that name a client.
 * @param {string} user
 * @param {string} address It may have a port.
 * @returns {Target[]}
 */
function targetsOf(user, address) {
  const ip = /^\[(.*)\]:\d+$|^([\d.]+):\d+$/.exec(address)?.slice(1).find(Boolean) ?? address;
  /** @type {Target[]} */
  const targets = [
    { scope: "USER", name: base64(utf8(user)) },
    { scope: "ADDRESS", name: base64(utf8(ip === "unix" ? "" : ip)) },
  ];
  return targets.filter(target => target.name);
}

/**
 * @param {Target[]} targets
 * @param {Int64} [id]
 * @returns {Cell}
 */
function remedyCell(targets, id) {
  const subject = [...targets.map(targetText), ...(id ? [hex(id)] : [])].join(", ");
  const limit = targets.length ? [actionButton("Limit", subject, () => askLimit(targets))] : [];
  const canClose = id || targets.some(({ scope }) => scope !== "PREFIX");
  return [...limit, ...(canClose ? [actionButton("Disconnect", subject, () => askDisconnect(targets, id))] : []), "actions"];
}

/**
 * @param {string} address
 * @param {...(string | undefined)} details
 * @returns {Cell}
 */
const clientCell = (address, ...details) => [bytesText(address), small(details.filter(Boolean).map(plain).join(", ")), ""];

/** @type {(text: string) => Cell} */
const figureCell = text => [text, "number"];

/**
 * Returns whether a name of the ranking has this browser's user agent, which a member may have shortened.
 * @param {Base64} name
 */
function isDashboard(name) {
  const [, , library] = (decoded(bytesOf(name)) ?? "").split("\0");
  return place.by === "clients" && Boolean(library) && navigator.userAgent.startsWith(library);
}

/**
 * Returns the first cell and the remedies for a name of the ranking.
 * @param {Base64} name
 * @returns {[Cell, Cell]}
 */
function rankedCells(name) {
  const text = decoded(bytesOf(name)) ?? "";
  if (place.by === "clients") {
    const [address, user = "", library] = text.split("\0");
    return [clientCell(address, user, isDashboard(name) ? "dashboard" : library), remedyCell(targetsOf(user, address))];
  }

  const label = bytesText(shown(bytesOf(name)) || (place.by === "users" ? "(no user)" : "(empty)"));
  if (place.by === "users") return [label, remedyCell(targetsOf(text, ""))];
  if (place.by === "addresses") return [label, remedyCell(targetsOf("", text))];
  return [label, remedyCell(name ? [{ scope: "PREFIX", name }] : [])];
}

/** @param {ActivityReply[]} replies */
function showHeaviest(replies) {
  /** @type {(one: number[], counts?: Counts) => number[]} */
  const plus = (one, { calls, bytes_in, bytes_out, work } = {}) =>
    [calls, bytes_in, bytes_out, work].map((figure, at) => (one[at] || 0) + Number(figure || 0));
  /** @param {number[]} figures */
  const measure = ([calls, bytesIn, bytesOut, work]) => (place.sort === "calls" ? calls : place.sort === "work" ? work : bytesIn + bytesOut);

  /** @type {Map<Base64, number[]>} */
  const sums = new Map();
  let total = plus([]);
  for (const { top } of replies) {
    total = plus(total, top?.total);
    for (const { name = "", counts } of top?.entries || []) sums.set(name, plus(sums.get(name) || [], counts));
  }

  const heaviest = [...sums]
    .sort(([oneName, one], [otherName, other]) => measure(other) - measure(one) || byText(atob(oneName), atob(otherName)))
    .slice(0, CLIENT_ROWS_MAX);
  // On a quiet cluster, the polls of this page would lead the ranking.
  heaviest.sort(([one], [other]) => Number(isDashboard(one)) - Number(isDashboard(other)));
  const rows = heaviest.map(([name, figures]) => {
    const [first, last] = rankedCells(name);
    const share = `${Math.round((100 * measure(figures)) / (measure(total) || 1))}%`;
    return row(first, ...[share, count(figures[0]), size(figures[1]), size(figures[2]), count(figures[3])].map(figureCell), last);
  });
  fill("heaviest", rows, "no requests");

  const seconds = Math.max(0, ...replies.map(({ top }) => Number(top?.milliseconds || 0))) / 1000;
  say("heaviest-total", `among ${counted(total[0], "request")} in ${duration(seconds)}`);
}

/** @param {ActivityReply[]} replies */
function showConnections(replies) {
  const all = replies.flatMap(member => (member.clients || []).map(client => ({ member, client })));
  // The later sorts are stable, so connections with equal figures keep this order.
  all.sort((one, other) => byText(one.client.address, other.client.address));
  /** @type {(client: Connection, figure: keyof Counts) => number} */
  const rate = ({ recent, recent_ms }, figure) => (Number(recent?.[figure] || 0) * 1000) / Math.max(1000, Number(recent_ms || 0));

  const open = all.filter(({ client }) => !client.closed_unix_s).sort((one, other) => rate(other.client, "calls") - rate(one.client, "calls"));
  const openRows = open.slice(0, CLIENT_ROWS_MAX).map(({ member, client }) => {
    const traffic = [amount("rate", rate(client, "calls")), size(Math.round(rate(client, "bytes_in"))), size(Math.round(rate(client, "bytes_out")))];
    const held = [count(client.watchers), count(client.leases), size(Number(client.unread_bytes))];
    return row(
      clientCell(client.address, client.user, client.library),
      plain(member.member_name),
      ...[...traffic, ...held].map(figureCell),
      duration(Number(member.unix_s) - Number(client.opened_unix_s)),
      remedyCell(targetsOf(client.user || "", client.address), client.id),
    );
  });

  const closed = all.filter(({ client }) => client.closed_unix_s).sort((one, other) => Number(other.client.closed_unix_s) - Number(one.client.closed_unix_s));
  const closedRows = closed.slice(0, CLIENT_ROWS_MAX / 5).map(({ member, client }) => {
    const end = `closed after ${counted(Number(client.total?.calls || 0), "request")}: ${client.close_reason}`;
    const cells = [clientCell(client.address, client.user, client.library, end), plain(member.member_name), "", "", "", "", "", ""];
    return row(...cells, `closed at ${timeText(client.closed_unix_s)}`, "");
  });

  fill("connections", [...openRows, ...closedRows], "no connections");
  const openCount = replies.reduce((sum, member) => sum + Number(member.open_connections || 0), 0);
  say("connection-count", `${count(openCount)} open${openCount > openRows.length ? `, the busiest ${openRows.length} shown` : ""}`);
}

/** @param {ActivityReply[]} replies */
function showLimits(replies) {
  // The member that has applied the most has the current limits.
  const [newest] = replies.toSorted((one, other) => Number(other.applied_index) - Number(one.applied_index));
  /** @param {Limit} limit */
  const identity = ({ scope, name, kind, dry_run }) => [scope, name, kind, dry_run].join();

  const rows = (newest?.limits || []).map(({ limit, used }) => {
    const { scope, name, kind = "REQUESTS", amount: most, until_unix_s, dry_run } = limit;
    const same = replies.flatMap(member => member.limits || []).filter(other => identity(other.limit) === identity(limit));
    const hits = same.map(other => Number(other.hits || 0));

    // Each member counts its own delays, but all members count the same refused writes.
    const [text, use, allHits] = {
      REQUESTS: [`${count(most)} requests/s on each member`, "", hits.reduce((sum, part) => sum + part)],
      BLOCK: ["blocked", "", hits.reduce((sum, part) => sum + part)],
      KEYS: [`${count(most)} keys`, count(used), Math.max(...hits)],
      BYTES: [size(Number(most)), size(Number(used)), Math.max(...hits)],
    }[kind].map(String);

    const remove = actionButton("Remove", targetText(limit), () => askRemoval({ scope, name }));
    const until = until_unix_s ? timeText(until_unix_s) : "never";
    return row(bytesText(targetText(limit)), text + (dry_run ? " (dry run)" : ""), figureCell(use), figureCell(count(allHits)), until, [remove, "actions"]);
  });
  fill("limits", rows, "no limits");
}

/** @param {ActivityReply[]} replies */
function showNotable(replies) {
  const all = replies.flatMap(member => (member.notable || []).toReversed()).sort((one, other) => Number(other.unix_s) - Number(one.unix_s));
  const rows = all.slice(0, CLIENT_ROWS_MAX).map(({ kind = "SLOW", method, key, address = "", user, unix_s, microseconds, cause, count: times }) => {
    const label = element("span", { className: `pill ${kind === "REFUSED" ? "bad" : "warn"}` }, kind.toLowerCase());
    const took = microseconds ? amount("seconds", Number(microseconds) / 1e6) : "";
    const repeated = Number(times) > 1 ? ` (${count(times)} times)` : "";
    return row([label, ` ${plain(method)} `, bytesText(shown(bytesOf(key))), ""], clientCell(address, user), timeText(unix_s), figureCell(took), plain(cause) + repeated);
  });
  fill("notable", rows, "no slow, large or refused requests");
}
