// This file shows the list of keys and directories on the Keys page. A directory is a prefix that ends in a slash.

/**
 * @typedef {object} Listing
 * @property {Uint8Array} prefix
 * @property {Uint8Array} [next] The next entries begin at this key. It is absent at the end of the list.
 * @property {number} shown
 * @property {boolean} [hasFailed] No member answered, so the page tries again.
 */

/** @type {Listing | undefined} */
let listing;
/** Each new listing increases this number, so that replies for an earlier listing are dropped. */
let browseTurn = 0;

/**
 * @param {Entry} entry
 * @param {number} hidden The row omits this many bytes at the start of the name.
 */
function entryRow({ name, keys }, hidden) {
  const change = keys ? { prefix: shown(name), key: "" } : { key: shown(name) };
  const link = element("a", { className: "bytes", href: linkTo(change) }, shown(name.slice(hidden)) || shown(name));
  link.dataset.key = keys ? "" : shown(name);
  return row(link, [keys ? count(keys) : "", "number"]);
}

/** Appends the next entries to the list, and returns the first new row. */
async function showMore() {
  const turn = browseTurn;
  const mine = present(listing);
  const { prefix, next } = mine;
  const hidden = prefix.lastIndexOf(47) + 1;
  const { found, next: after } = await children(prefix, present(next), typed(place.find));
  if (turn !== browseTurn) return undefined;

  const rows = found.map(entry => entryRow(entry, hidden));
  $("keys").append(...rows);
  Object.assign(mine, { next: after, shown: mine.shown + found.length });

  const rest = place.find ? "The search has not covered all keys yet." : `The first ${count(mine.shown)} names are shown.`;
  say("keys-note", after ? rest : "");
  $("more").hidden = !after;
  markChosen();
  return rows[0];
}

/** @param {number} turn */
async function showV2(turn) {
  const node = await nodeOfV2(place.prefix);
  const nodes = node.dir ? node.nodes || [] : [node];
  if (turn !== browseTurn) return;

  fill(
    "keys",
    nodes.slice(0, CHILDREN_MAX).map(({ key, dir, ttl }) => {
      const link = element(
        "a",
        { className: "bytes", href: linkTo(dir ? { prefix: `${key}/`, key: "" } : { key }) },
        key.slice(key.lastIndexOf("/") + 1) + (dir ? "/" : ""),
      );
      link.dataset.key = dir ? "" : key;
      return row(link, [ttl ? `${ttl} s` : "", "number"]);
    }),
    "no keys",
  );
  say(
    "keys-note",
    nodes.length > CHILDREN_MAX ? `The first ${CHILDREN_MAX} of ${count(nodes.length)} names are shown.` : "",
  );
}

/** Lists the entries below the prefix of the current place. */
async function browse(takesFocus = false) {
  const turn = ++browseTurn;
  const isV3 = place.api === "v3";
  const prefix = typed(place.prefix);
  listing = { prefix, next: prefix.length ? prefix : Uint8Array.of(0), shown: 0 };

  $("prefix").value = place.prefix;
  $("find").value = place.find;
  $("keys-below").textContent = isV3 ? "Key count" : "Time left";
  for (const id of ["watch-prefix", "new-key", "search"]) $(id).hidden = !isV3;
  $("more").hidden = $("prefix-actions").hidden = true;
  $("keys").setAttribute("aria-busy", "true");
  showCrumbs();

  try {
    if (isV3) {
      const old = [...$("keys").children];
      await showMore();
      if (turn !== browseTurn) return;
      for (const row of old) row.remove();
      if (!listing.shown && !listing.next) fill("keys", [], place.find ? "no key name contains this text" : "no keys");

      // A search lists only some of the keys that these buttons act on. No button deletes all keys of the store.
      $("prefix-actions").hidden = !listing.shown || Boolean(place.find);
      $("delete-prefix").hidden = !prefix.length;
    } else {
      await showV2(turn);
    }
  } catch (error) {
    if (turn !== browseTurn || needsLogin) return;
    listing.hasFailed = !(error instanceof Refused);
    fill("keys", [], listingFailure(error));
    say("keys-note", "");
  }

  $("keys").setAttribute("aria-busy", "false");
  markChosen();
  if (takesFocus) ($("keys").querySelector("a") || $("prefix")).focus();
}

function showCrumbs() {
  const parts = place.prefix.split("/").slice(0, -1);
  const crumbs = [["all", ""], ...parts.map((part, at) => [`${part}/`, `${parts.slice(0, at + 1).join("/")}/`])];
  $("crumbs").replaceChildren(
    ...crumbs.map(([name, prefix]) =>
      element(
        "a",
        { className: "bytes", href: linkTo({ prefix, key: "" }), ...current(prefix === place.prefix, "location") },
        name,
      ),
    ),
  );
}

function markChosen() {
  for (const link of $("keys").querySelectorAll("a")) {
    if (place.key && link.dataset.key === place.key) link.setAttribute("aria-current", "true");
    else link.removeAttribute("aria-current");
  }
}

$("more").onclick = async () => {
  $("more").disabled = true;
  try {
    (await showMore())?.querySelector("a")?.focus();
  } catch (error) {
    say("keys-note", reason(error));
  } finally {
    $("more").disabled = false;
  }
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
