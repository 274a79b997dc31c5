// This file keeps the user's place in the fragment of the page's address, so that reload, Back and links work.

/**
 * @typedef {object} Place
 * @property {string} view This is a key of `VIEWS`.
 * @property {"v2" | "v3"} api
 * @property {string} prefix
 * @property {string} key
 * @property {string} under The page of services and locks reads the keys with this prefix.
 * @property {string} range This is a key of `RANGES`.
 */

/**
 * This table maps each view to the ID of its element.
 * @type {Record<string, string>}
 */
const VIEWS = { cluster: "cluster", keys: "keys-view", leases: "leases-view", services: "services-view" };

/**
 * This table maps each time range of the charts, in minutes, to its label.
 * @type {Record<string, string>}
 */
const RANGES = { 5: "5 min", 15: "15 min", 60: "1 h" };

/** @type {Place} */
const START = { view: "cluster", api: "v3", prefix: "", key: "", under: "", range: "15" };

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
    range: Object.hasOwn(RANGES, found.range) ? found.range : START.range,
  };
}

/**
 * Returns a link to the current place with some fields changed. The link omits fields that have their default.
 * @param {Partial<Place>} change
 */
function linkTo(change) {
  const to = { ...place, ...change };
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
