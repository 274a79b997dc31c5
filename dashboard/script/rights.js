// This file reads the permissions of the logged-in user, so that the dashboard requests only what that user may read.

/** The page links at most this many of the user's prefixes. */
const OWN_PREFIXES_MAX = 20;

/**
 * The user has these permissions to read. The list is empty for root.
 * @type {Permission[]}
 */
let ownPermissions = [];

/**
 * Returns the place that shows the keys of a permission, or undefined if they are neither one key nor one prefix.
 * @param {Permission} permission
 * @returns {Pick<Place, "prefix" | "key"> | undefined}
 */
function placeOfPermission({ key, range_end }) {
  const [start, end] = [bytesOf(key), bytesOf(range_end)];
  if (!end.length) return { prefix: shown(start), key: shown(start) };

  const isEverything = start.every(byte => !byte) && range_end === base64(Uint8Array.of(0));
  if (isEverything) return { prefix: "", key: "" };
  return range_end === base64(prefixEnd(start)) ? { prefix: shown(start), key: "" } : undefined;
}

/** Returns the places that the user may read, or none if the user may read all keys. */
function ownPlaces() {
  const places = ownPermissions.flatMap(permission => placeOfPermission(permission) ?? []);
  return places.some(({ prefix }) => !prefix) ? [] : places;
}

function showOwnPrefixes() {
  const links = ownPlaces()
    .slice(0, OWN_PREFIXES_MAX)
    .map(own => nameLink(typed(own.prefix), linkTo({ view: "keys", api: "v3", ...own })));
  $("own-prefixes").replaceChildren(...(links.length ? ["You have permission to read", ...links] : []));
}

/** Changes the page's address to the user's first prefix, unless the address already names a prefix or a key. */
function goToOwnPrefix() {
  const places = ownPlaces();
  const first = places.find(({ key }) => !key) ?? places.at(0);
  const wanted = placeOf(location.hash);
  if (!first || wanted.prefix || wanted.key) return;
  history.replaceState(null, "", linkTo({ ...wanted, ...first, under: wanted.under || first.prefix }));
}

function forgetRights() {
  isRoot = true;
  ownPermissions = [];
}

/** Reads the roles of the logged-in user, and returns whether they let the user read something else than before. */
async function readRights() {
  const { roles = [] } = await call("/v3/auth/user/get", { name: userName });
  const hasRoot = roles.includes("root");
  const replies = hasRoot ? [] : await Promise.all(roles.map(role => call("/v3/auth/role/get", { role })));
  const permitted = replies.flatMap(({ perm = [] }) => perm).filter(({ permType }) => permType !== "WRITE");

  const hasChanged = hasRoot !== isRoot || JSON.stringify(permitted) !== JSON.stringify(ownPermissions);
  isRoot = hasRoot;
  ownPermissions = permitted;
  return hasChanged;
}
