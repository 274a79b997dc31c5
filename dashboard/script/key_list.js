// This file shows the list of keys and directories on the Keys page. A directory is a prefix that ends in a slash.

/**
 * @typedef {object} Listing
 * @property {Pick<Place, "api" | "prefix" | "find">} place
 * @property {Uint8Array} prefix
 * @property {number} pages The user has asked for this many pages of the list.
 * @property {number} seenAt The list is up to date at this revision of the store.
 * @property {boolean} [isRead] A member answered the last request for this list.
 */

/** @typedef {{ rows: HTMLTableRowElement[], note: string, hasMore: boolean, revision: number }} ListRows */

/** @type {Listing | undefined} */
let listing;
/** Each new read of the list increases this number, so that replies to an earlier read are dropped. */
let listTurn = 0;

/**
 * @param {Uint8Array} label
 * @param {Partial<Place>} change The link leads here.
 * @param {string} figure
 */
function listRow(label, change, figure) {
  const link = nameLink(label, linkTo(change));
  link.dataset.key = change.key;
  markIfChosen(link);
  return row(link, [figure, "number"]);
}

/** @param {HTMLAnchorElement} link */
function markIfChosen(link) {
  link.ariaCurrent = place.key && link.dataset.key === place.key ? "true" : null;
}

/**
 * @param {Listing} mine
 * @param {() => boolean} isDropped
 * @returns {Promise<ListRows>}
 */
async function readV3Rows({ place: { find }, prefix, pages }, isDropped) {
  /** @type {Entry[]} */
  const entries = [];
  /** @type {Uint8Array | undefined} */
  let next = prefix.length ? prefix : Uint8Array.of(0);
  let revision = Infinity;
  for (let number = 0; next && number < pages && !isDropped(); number++) {
    const page = await children(prefix, next, typed(find));
    entries.push(...page.found);
    next = page.next;
    revision = Math.min(revision, page.revision);
  }

  const hidden = prefix.lastIndexOf(47) + 1;
  const rows = entries.map(({ name, keys }) => {
    const label = name.length > hidden ? name.slice(hidden) : name;
    return keys ? listRow(label, { prefix: shown(name), key: "" }, count(keys)) : listRow(label, { key: shown(name) }, "");
  });
  const rest = find ? "The search has not covered all keys yet." : `The first ${count(rows.length)} names are shown.`;
  return { rows, note: next ? rest : "", hasMore: Boolean(next), revision };
}

/**
 * The revision of the store says nothing about v2 keys, so each poll reads them again.
 * @param {Listing} mine
 * @returns {Promise<ListRows>}
 */
async function readV2Rows({ place: { prefix }, pages }) {
  const node = await nodeOfV2(prefix);
  const nodes = node.dir ? node.nodes || [] : [node];

  const rows = nodes.slice(0, pages * CHILDREN_MAX).map(({ key, dir, ttl }) => {
    const label = utf8(key.slice(key.lastIndexOf("/") + 1) + (dir ? "/" : ""));
    return listRow(label, dir ? { prefix: `${key}/`, key: "" } : { key }, ttl ? `${ttl} s` : "");
  });
  const hasMore = nodes.length > rows.length;
  const note = hasMore ? `The first ${count(rows.length)} of ${count(nodes.length)} names are shown.` : "";
  return { rows, note, hasMore, revision: 0 };
}

/**
 * @param {Listing} mine
 * @param {Omit<ListRows, "revision">} list
 * @param {string} ifNone
 */
function showList({ place: { api, find }, prefix }, { rows, note, hasMore }, ifNone) {
  fill("keys", rows, ifNone);
  say("keys-note", note);
  $("keys").ariaBusy = "false";
  $("more").hidden = !hasMore;

  // A search lists only some of the keys that these buttons act on. No button deletes all keys of the store.
  $("prefix-actions").hidden = api !== "v3" || !rows.length || Boolean(find);
  $("delete-prefix").hidden = !prefix.length;
}

/** Reads as many pages as the list had. If no member answers, the list keeps its rows, and this function fails. */
async function readList() {
  const mine = present(listing);
  const { api, prefix, find } = mine.place;
  const turn = ++listTurn;
  const isDropped = () => turn !== listTurn;

  try {
    const list = await (api === "v3" ? readV3Rows(mine, isDropped) : readV2Rows(mine));
    if (isDropped()) return;
    Object.assign(mine, { seenAt: list.revision, isRead: true });

    const none = find ? "no key name contains this text" : "no keys";
    const hint = ESCAPE.test(`${prefix} ${find}`) ? ". Here, each \\xNN stands for one byte, and \\x5c for a backslash." : "";
    showList(mine, list, list.hasMore ? "" : none + hint);
  } catch (error) {
    if (isDropped()) return;
    if (mine.isRead && isTransient(error)) throw error;

    // Members count and log refusals, so the page does not repeat a refused read by itself.
    Object.assign(mine, { seenAt: isDenied(error) ? Infinity : 0, isRead: false });
    showList(mine, { rows: [], note: "", hasMore: false }, listingFailure(error));
  }
}

/** Reads the list after an action of the user. The next poll reports a failure. */
async function rereadList() {
  if (listing) await readList().catch(() => {});
}

async function refreshList() {
  if (listing && storeRevision > listing.seenAt) await readList();
}

/** Lists the entries below the prefix of the current place. */
async function browse() {
  const takesFocus = Boolean(document.activeElement?.closest("#keys, #crumbs"));
  const isV3 = place.api === "v3";
  const mine = { place, prefix: typed(place.prefix), pages: 1, seenAt: Infinity };
  listing = mine;

  $("prefix").value = place.prefix;
  $("find").value = place.find;
  $("keys-below").textContent = isV3 ? "Key count" : "Time left";
  for (const id of ["watch-prefix", "new-key", "search"]) $(id).hidden = !isV3;
  $("more").hidden = $("prefix-actions").hidden = true;
  $("keys").ariaBusy = "true";
  showCrumbs();

  await rereadList();
  if (takesFocus && listing === mine) ($("keys").querySelector("a") || $("prefix")).focus();
}

function openList() {
  const listed = listing?.place;
  if (listed?.api !== place.api || listed.prefix !== place.prefix || listed.find !== place.find) browse();
  else $("keys").querySelectorAll("a").forEach(markIfChosen);
}

function clearList() {
  listing = undefined;
  listTurn++;
  for (const id of ["keys", "crumbs", "keys-note"]) $(id).replaceChildren();
}

function showCrumbs() {
  const parts = place.prefix.split("/").slice(0, -1);
  const crumbs = [["all", ""], ...parts.map((part, at) => [`${part}/`, `${parts.slice(0, at + 1).join("/")}/`])];
  const links = crumbs.map(([name, prefix]) =>
    nameLink(typed(name), linkTo({ prefix, key: "" }), current(prefix === place.prefix, "location")),
  );
  $("crumbs").replaceChildren(...links);
}

$("more").onclick = async () => {
  const before = $("keys").children.length;
  Object.assign(present(listing), { pages: present(listing).pages + 1, seenAt: 0 });
  await rereadList();
  $("keys").children.item(before)?.querySelector("a")?.focus();
};

$("browse").onsubmit = event => {
  event.preventDefault();
  // The text may also be the whole name of a key, even of one that was deleted.
  const prefix = $("prefix").value;
  const key = place.api === "v3" && !prefix.endsWith("/") ? prefix : "";
  if (prefix === place.prefix && key === place.key) browse();
  else go({ prefix, key });
};

$("search").onsubmit = event => {
  event.preventDefault();
  if ($("find").value === place.find) browse();
  else go({ find: $("find").value });
};
