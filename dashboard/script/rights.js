// This file reads the permissions of the logged-in user, so that the dashboard requests only what that user may read.

/** The page links at most this many of the user's prefixes. */
const OWN_PREFIXES_MAX = 20;

/** This is true for a user with the role root, and while authentication is off. */
let isRoot = true;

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

/**
 * Reads the roles of a user who has logged in. Unless the page's address names a prefix, it goes to the user's first one.
 * @param {string} name
 */
async function readOwnPermissions(name) {
  const { roles = [] } = await call("/v3/auth/user/get", { name });
  isRoot = roles.includes("root");
  if (isRoot) return;

  const replies = await Promise.all(roles.map(role => call("/v3/auth/role/get", { role })));
  const permitted = replies.flatMap(({ perm = [] }) => perm).filter(({ permType }) => permType !== "WRITE");
  const places = permitted.flatMap(permission => placeOfPermission(permission) ?? []);
  if (!places.length || places.some(({ prefix }) => !prefix)) return;

  const links = places
    .slice(0, OWN_PREFIXES_MAX)
    .map(own => element("a", { className: "bytes", href: linkTo({ view: "keys", api: "v3", ...own }) }, own.prefix));
  $("own-prefixes").replaceChildren("You have permission to read", ...links);

  const first = places.find(({ key }) => !key) ?? places[0];

  // After a reload, this runs before the page has followed its address.
  const wanted = placeOf(location.hash);
  if (wanted.prefix || wanted.key) return;
  history.replaceState(null, "", linkTo({ ...wanted, ...first, under: wanted.under || first.prefix }));
}
