// This file keeps the navigation state (the "place") in the URL fragment, so that reloading, Back and links work.

/**
 * @typedef {object} Place
 * @property {string} view This is a key of `VIEWS`.
 * @property {"v2" | "v3"} api
 * @property {string} prefix
 * @property {string} key
 * @property {string} find The list of keys shows those that contain this text.
 * @property {string} under The page of services and locks reads the keys with this prefix.
 * @property {string} lease The leases page shows only the lease with this hexadecimal ID.
 * @property {string} access The page of users shows who can use this key.
 * @property {string} member The charts show only the member with this hexadecimal ID.
 * @property {string} range This is a key of `RANGES`.
 * @property {string} by This is a key of `BYS`, as `sort` is one of `SORTS` and `last` one of `LASTS`.
 * @property {string} sort
 * @property {string} last
 */

/**
 * This table maps each view to the ID of its element.
 * @type {Record<string, string>}
 */
const VIEWS = {
  cluster: "cluster",
  keys: "keys-view",
  leases: "leases-view",
  services: "services-view",
  clients: "clients-view",
  users: "users-view",
  backup: "backup-view",
};

/**
 * This table maps each time range of the charts, in minutes, to its label.
 * @type {Record<string, string>}
 */
const RANGES = { 5: "5 min", 15: "15 min", 60: "1 h" };

/** These tables map the choices of the ranking on the clients page to their labels. */
const BYS = { clients: "Clients", users: "Users", addresses: "Addresses", prefixes: "Prefixes", keys: "Keys" };
const SORTS = { calls: "Requests", bytes: "Bytes", work: "Work" };
const LASTS = { minute: "Minute", hour: "Hour", day: "Day" };

/** @type {Place} */
const START = {
  view: "cluster",
  api: "v3",
  prefix: "",
  key: "",
  find: "",
  under: "",
  lease: "",
  access: "",
  member: "",
  range: "15",
  by: "clients",
  sort: "calls",
  last: "minute",
};

let place = { ...START };

/**
 * @param {string} hash
 * @returns {Place}
 */
function placeOf(hash) {
  const [view, query] = hash.slice(1).split("?");
  const found = { ...START, ...Object.fromEntries(new URLSearchParams(query)) };

  return {
    ...found,
    view: Object.hasOwn(VIEWS, view) ? view : START.view,
    api: found.api === "v2" ? "v2" : "v3",
    // A key has many spellings, but its edits and links need one.
    key: found.api === "v2" ? found.key : shown(typed(found.key)),
    range: Object.hasOwn(RANGES, found.range) ? found.range : START.range,
    by: Object.hasOwn(BYS, found.by) ? found.by : START.by,
    sort: Object.hasOwn(SORTS, found.sort) ? found.sort : START.sort,
    last: Object.hasOwn(LASTS, found.last) ? found.last : START.last,
  };
}

/**
 * Returns a link to the current place with some fields changed. The link omits fields that have their default.
 * @param {Partial<Place>} change
 */
function linkTo(change) {
  // A search ends when the user goes to another prefix.
  const to = { ...place, ...("prefix" in change ? { find: "" } : {}), ...change };
  const names = /** @type {(keyof Place)[]} */ (Object.keys(START));
  const query = names.filter(name => name !== "view" && to[name] !== START[name]);

  const fields = query.map(name => `${name}=${encodeURIComponent(to[name]).replaceAll("%2F", "/")}`);
  return `#${to.view}${query.length ? "?" : ""}${fields.join("&")}`;
}

/** @param {Partial<Place>} change */
const go = change => {
  location.hash = linkTo(change);
};

/** @param {string} name */
const linkToKey = name =>
  linkTo({ view: "keys", api: "v3", prefix: name.slice(0, name.lastIndexOf("/") + 1), key: name });

/**
 * The address names keys that only one user may know. Each entry of the browser's history therefore records its user,
 * and shows its keys only to that user, also after a reload or Back.
 */
function guardAddress() {
  /** @type {{ owner?: string, hidden?: string }} */
  const { owner, hidden } = history.state ?? {};
  const hash = hidden ?? location.hash;
  const bare = linkTo({ ...placeOf(hash), prefix: "", key: "", find: "", under: "", lease: "", access: "" });

  if (needsLogin && owner) history.replaceState({ owner, hidden: hash }, "", bare);
  else if (userName) history.replaceState({ owner: userName }, "", owner && owner !== userName ? bare : hash);
}
