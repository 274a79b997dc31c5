// This file shows the Leases page, and revokes leases.

/** Each lease needs a request, so the list grows by this many leases at a time. */
const LEASES_PER_PAGE = 50;
/** A lease's row names at most this many keys. */
const LEASE_KEYS_MAX = 10;

/** @typedef {TimeToLiveReply & { refusal?: string }} LeaseResult */

/** The user has asked for this many pages of the list. */
let leasePages = 1;
/** Each new read of the list increases this number, so that replies to an earlier read are dropped. */
let leasesTurn = 0;

/** @param {Int64} ID */
const readLease = ID => call("/v3/lease/timetolive", { ID, keys: true });

/** @param {TimeToLiveReply} lease */
const hasEnded = ({ grantedTTL }) => !grantedTTL;

/** @param {Int64} id */
const leaseLink = id =>
  element("a", { className: "bytes", href: linkTo({ view: "leases", lease: leaseText(id) }) }, leaseText(id));

/**
 * Returns the ID that a hexadecimal text names.
 * @param {string} text
 */
function leaseIdOf(text) {
  const [, sign, digits] = /^(-?)([0-9a-f]{1,16})$/i.exec(text) ?? [];
  if (!digits) throw new Refused("A lease ID consists of up to 16 hexadecimal digits.");
  return String(BigInt.asIntN(64, BigInt(`0x${digits}`) * (sign ? -1n : 1n)));
}

/**
 * Revokes a lease, unless it has a key that the user has not seen. The API cannot make a revocation depend on a
 * comparison, so a key that is attached between the two calls is deleted, too.
 * @param {Int64} ID
 * @param {Set<Base64>} seen
 */
async function revokeLease(ID, seen) {
  const lease = await readLease(ID);
  if (hasEnded(lease) || !(lease.keys || []).every(key => seen.has(key))) return false;

  await askHome("/v3/lease/revoke", { ID });
  if (!needsLogin) say("lease-result", `Lease ${leaseText(ID)} was revoked.`);
  refreshLeases();
  return true;
}

/** @param {Int64} ID */
function askRevocation(ID) {
  const title = ["Revoke lease ", element("code", {}, leaseText(ID)), "?"];
  const hint =
    "The client immediately loses the locks and service registrations that use this lease, and it may keep working until it notices. You cannot undo this.";
  const button = "Revoke lease";
  say("lease-result", "");

  confirmRemoval({ title, hint, button }, async () => {
    const lease = await readLease(ID);
    const { keys = [] } = lease;
    if (hasEnded(lease)) return { summary: "This lease has expired or was revoked.", keys, total: 0, button };

    const summary = keys.length ? `This deletes ${counted(keys.length, "key")}:` : "This lease has no keys.";
    return { summary, keys, total: keys.length, button, act: () => revokeLease(ID, new Set(keys)) };
  });
}

/** @param {LeaseResult} lease */
function leaseRow(lease) {
  const { ID, refusal, grantedTTL, TTL, keys = [] } = lease;
  const id = element("code", {}, leaseText(ID));
  if (refusal || hasEnded(lease))
    return row(id, "", "", [refusal ?? "This lease has expired, was revoked or never existed.", "soft"], "");

  const names = keys.slice(0, LEASE_KEYS_MAX).map(bytesOf);
  const links = names.map(name => element("div", {}, nameLink(name, linkToKey(shown(name)))));
  const rest = keys.length > names.length ? [small(`and ${count(keys.length - names.length)} more`)] : [];
  const revoke = actionButton("Revoke", leaseText(ID), () => askRevocation(ID));
  return row(
    id,
    [`${grantedTTL} s`, "number"],
    [`${TTL || 0} s`, "number"],
    [...links, ...rest, ""],
    [revoke, "actions"],
  );
}

/** Shows all leases, or the one that the current place names. */
async function refreshLeases() {
  const wanted = place.lease;
  const turn = ++leasesTurn;

  try {
    const leases = wanted ? [{ ID: leaseIdOf(wanted) }] : (await call("/v3/lease/leases", {})).leases || [];
    // Members list the leases in the order of their expiry, which each renewal changes.
    const ids = leases.map(({ ID }) => ID).sort((one, other) => Number(BigInt(one) - BigInt(other)));

    /** @type {LeaseResult[]} */
    const asked = [];
    while (asked.length < Math.min(ids.length, leasePages * LEASES_PER_PAGE) && turn === leasesTurn) {
      const some = ids.slice(asked.length, asked.length + LEASES_PER_PAGE);
      asked.push(...(await Promise.all(some.map(ID => readLease(ID).catch(error => ({ ID, refusal: reason(error) }))))));
    }
    if (turn !== leasesTurn) return;

    say("lease-count", wanted ? "" : count(ids.length) + cutNote(ids.length, asked.length));
    $("more-leases").hidden = asked.length >= ids.length;
    fill("leases", asked.map(leaseRow), "no leases");
  } catch (error) {
    const advice = isDenied(error) ? " Enter a lease ID, or follow the lease link of a key." : "";
    if (turn === leasesTurn) emptyLeases(reason(error) + advice);
  }
}

/** @param {string} note */
function emptyLeases(note) {
  say("lease-count", "");
  $("more-leases").hidden = true;
  fill("leases", [], note);
}

function clearLeases() {
  leasesTurn++;
  leasePages = 1;
  emptyLeases("");
  say("lease-result", "");
  $("all-leases").removeAttribute("href");
}

function openLeases() {
  clearLeases();
  emptyLeases("Reading leases…");
  $("lease-id").value = place.lease;
  $("all-leases").hidden = !place.lease;
  $("all-leases").href = linkTo({ lease: "" });
}

$("more-leases").onclick = () => {
  leasePages++;
  refreshLeases();
};

$("lease-form").onsubmit = event => {
  event.preventDefault();
  go({ lease: $("lease-id").value.trim() });
};
