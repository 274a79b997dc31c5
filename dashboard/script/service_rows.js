// This file builds the table rows of the "Services and locks" page.

const ROWS_MAX = 300;
/** If a table has too many rows, each service or lock that it shows keeps at least this many. */
const GROUP_ROWS_MIN = 3;

/**
 * Returns a link that narrows the page to a directory.
 * @param {ByteString} directory
 */
const directoryLink = (directory, text = directory.slice(0, -1) || directory) =>
  element("a", { className: "bytes", href: linkTo({ under: shown(rawBytes(directory)) }) }, shortened(rawBytes(text)));

/**
 * Returns a link to a key on the keys page.
 * @param {ByteString} key
 */
const keyLink = (key, text = key) =>
  element("a", { className: "bytes", href: linkToKey(shown(rawBytes(key))) }, shortened(rawBytes(text || key)));

/**
 * Returns the largest number of rows for each group with which all groups fit into a table.
 * @param {number[]} sizes
 */
function rowsPerGroup(sizes) {
  /** @param {number} most */
  const total = most => sizes.reduce((sum, size) => sum + Math.min(size, most), 0);

  let most = GROUP_ROWS_MIN;
  while (most < ROWS_MAX && total(most + 1) <= ROWS_MAX) most++;
  return most;
}

/**
 * Returns the rows of as many groups as fit into a table, and the number of those groups.
 * @template Group
 * @param {Group[]} groups
 * @param {(group: Group) => number} sizeOf
 * @param {(group: Group, most: number) => HTMLTableRowElement[]} rowsOf
 */
function groupedRows(groups, sizeOf, rowsOf) {
  const most = rowsPerGroup(groups.map(sizeOf));
  /** @type {HTMLTableRowElement[]} */
  const rows = [];
  let listed = 0;

  for (const group of groups) {
    if (rows.length >= ROWS_MAX) break;
    const own = rowsOf(group, most);
    for (const made of own.slice(0, -1)) made.className = "continued";
    rows.push(...own);
    listed++;
  }
  return { rows, listed };
}

/** @param {unknown} field */
const fieldText = field => (typeof field === "string" ? shortened(utf8(field)) : "");

/**
 * @param {unknown} address
 * @param {Record<string, unknown>} fields
 */
function addressCell(address, fields) {
  const details = detailsOf(fields).map(line => element("small", {}, bytesText(fieldText(line))));
  return element("div", {}, bytesText(fieldText(address)), ...details);
}

/** @param {Stored} report */
function failingRow({ key, value }) {
  const { Instance, Reason, Since } = fieldsOf(value);
  const instance = Object(Instance);
  return row(
    keyLink(key, key.slice(FAILING_PREFIX.length)),
    addressCell(instance.Addr, instance),
    element("div", {}, bytesText(fieldText(Reason), { className: "bytes slow" }), small(`since ${fieldText(Since)}`)),
  );
}

/**
 * @param {Scan} scan
 * @param {Service} service
 * @param {number} most
 */
function serviceRows(scan, { directory, instances, failing }, most) {
  if (!instances.length) {
    // Working instances may be among the keys that the scan left out.
    const isDown = directory.startsWith(scan.prefix) && !scan.gaps.length && !scan.large.length;
    const text = isDown ? "all instances failing" : "no healthy instance found";
    const state = element("span", { className: `pill ${isDown ? "bad" : "warn"}` }, text);
    return [row([directoryLink(directory), small(`${count(failing)} failing`), "group"], state, "", "", "")];
  }

  const number = `${hasAllOf(scan, directory) ? "" : "at least "}${counted(instances.length, "instance")}`;
  const name = [
    directoryLink(directory),
    small(number + cutNote(instances.length, most)),
    ...(failing ? [element("small", { className: "slow" }, `${count(failing)} more failing`)] : []),
    "group",
  ];

  return instances
    .slice(0, most)
    .map(({ key, value, address, lease }, at) =>
      row(
        at ? "" : name,
        keyLink(key, key.slice(directory.length)),
        addressCell(address, fieldsOf(value)),
        lease ? leaseLink(lease) : "",
        timeCell(lease),
      ),
    );
}

/**
 * @param {Queue} queue
 * @param {Verdict} verdict
 * @param {Stored} claim
 */
function claimState(queue, { holds, doubt }, claim) {
  /** @type {(text: string, tone: Tone) => HTMLElement} */
  const pill = (text, tone) => element("span", { className: `pill ${tone}` }, text);
  if (doubt) return pill("unknown", "warn");
  if (!holds) return "participant";

  const isShared = isReader(queue, claim);
  if (queue.kind === "election") return holds(claim) ? pill("leader", "leader") : "waiting";
  if (queue.kind !== "read-write lock") return holds(claim) ? pill("holder", "good") : "waiting";
  return holds(claim) ? pill(isShared ? "reader" : "writer", "good") : `waiting to ${isShared ? "read" : "write"}`;
}

/**
 * @param {Scan} scan
 * @param {Queue} queue
 * @param {number} most
 */
function queueRows(scan, queue, most) {
  const { kind, directory, claims } = queue;
  const verdict = verdictOf(scan, queue);
  const { holds, doubt, blocker, limit } = verdict;

  const number = `${hasAllOf(scan, directory) ? "" : "at least "}${counted(claims.length, "client")}`;
  /** @param {...Content} parts */
  const warning = (...parts) => element("small", { className: "slow" }, ...parts);
  const name = [
    directoryLink(directory),
    small(`${kind}${limit ? ` (limit ${count(limit)})` : ""}, ${number}${cutNote(claims.length, most)}`),
    ...(doubt ? [warning(doubt)] : []),
    ...(blocker ? [warning("Blocked by the older key ", keyLink(blocker.key))] : []),
    "group",
  ];

  return claims
    .slice(0, most)
    .map((claim, at) =>
      row(
        at ? "" : name,
        claimState(queue, verdict, claim),
        claim.value ? bytesText(shortened(rawBytes(claim.value))) : "",
        [holds?.(claim) ? String(claim.created) : "", "number"],
        leaseLink(present(claim.lease)),
        timeCell(claim.lease),
      ),
    );
}
