// This file shows the remaining TTL of each lease in a table.
//
// Each lease needs a request, so the dashboard updates only a limited number of rows, starting at the first visible one.

const TIMED_ROWS_MAX = 40;

/**
 * This map has the last text of each lease, so that a redrawn row keeps it until the next reply.
 * @type {Map<Int64, string>}
 */
const timesLeft = new Map();

/**
 * Requests are in progress for the tables with these IDs. An entry is true if its table needs another round after them.
 * @type {Map<string, boolean>}
 */
const timing = new Map();

/**
 * @param {Int64 | undefined} lease
 * @returns {Cell}
 */
const timeCell = lease => [
  lease
    ? element("span", { "data-lease": lease }, timesLeft.get(lease) ?? "…")
    : element("span", { className: "soft" }, "no lease"),
  "number",
];

/** @param {Int64} ID */
async function timeLeft(ID) {
  try {
    const { TTL = "0", grantedTTL = "0" } = await call("/v3/lease/timetolive", { ID, keys: false });
    return TTL.startsWith("-") ? "expired" : `${TTL} of ${grantedTTL} s`;
  } catch {
    return "unknown";
  }
}

/** @param {ParentNode} parent */
const timeFields = parent => /** @type {HTMLElement[]} */ ([...parent.querySelectorAll("[data-lease]")]);

/** @param {HTMLElement} field */
const leaseOf = field => present(field.dataset.lease);

/**
 * Reads and shows the times of the rows that the user can see.
 * @param {string} id This is the ID of a table's body.
 */
async function showTimes(id) {
  if (timing.has(id)) {
    timing.set(id, true);
    return;
  }

  const top = Math.max(0, present($(id).closest(".scroll")).getBoundingClientRect().top);
  const visible = timeFields($(id)).filter(field => field.getBoundingClientRect().bottom >= top);
  const leases = [...new Set(visible.slice(0, TIMED_ROWS_MAX).map(leaseOf))];

  timing.set(id, false);
  const texts = await Promise.all(leases.map(timeLeft));
  const isDueAgain = timing.get(id);
  timing.delete(id);

  // The times of this table's other rows are out of date. So are those of leases that no table shows.
  const elsewhere = timeFields(document).filter(field => !$(id).contains(field));
  const kept = new Set(elsewhere.map(leaseOf));
  for (const lease of timesLeft.keys()) if (!kept.has(lease)) timesLeft.delete(lease);
  leases.forEach((lease, at) => timesLeft.set(lease, texts[at]));

  for (const field of timeFields(document)) {
    const text = timesLeft.get(leaseOf(field)) ?? "…";
    if (field.textContent !== text) field.textContent = text;
  }
  if (isDueAgain) showTimes(id);
}
