// This file reads users and roles, and determines which users have permission to read or write a key.

/** Each user and each role needs a request, so the page reads at most this many of each. */
const ACCOUNTS_MAX = 1000;
const PARALLEL_CALLS_MAX = 20;

/**
 * @typedef {object} Access
 * @property {Map<string, string[]>} users This maps each user to its roles.
 * @property {Map<string, Permission[]>} roles
 * @property {boolean} isEnabled Authentication is on.
 * @property {boolean} isOwn The user is not root, and may see only its own roles.
 * @property {boolean} isCut There are more users or roles than the page has read.
 */

/** @typedef {{ role: string, permission: Permission }} Grant */

/**
 * The role root has this permission, whatever else was granted to it.
 * @type {Permission}
 */
const ROOT_PERMISSION = { permType: "READWRITE", range_end: "AA==" };

/**
 * Reads one value for each name.
 * @template Value
 * @param {string[]} names
 * @param {(name: string) => Promise<Value>} read
 */
async function readEach(names, read) {
  /** @type {Map<string, Value>} */
  const found = new Map();
  for (let first = 0; first < Math.min(names.length, ACCOUNTS_MAX) && !needsLogin; first += PARALLEL_CALLS_MAX) {
    const some = names.slice(first, first + PARALLEL_CALLS_MAX);
    const values = await Promise.all(some.map(read));
    some.forEach((name, at) => found.set(name, values[at]));
  }
  return found;
}

/**
 * Reads the users and roles that the server shows to a user.
 * @param {string} user
 * @param {boolean} isEnabled
 * @returns {Promise<Access>}
 */
async function readAccess(user, isEnabled) {
  /** @param {string} name */
  const rolesOf = async name => (await call("/v3/auth/user/get", { name })).roles || [];
  /** @param {string} role */
  const permissionsOf = async role =>
    role === "root" ? [ROOT_PERMISSION] : (await call("/v3/auth/role/get", { role })).perm || [];

  const ownRoles = isEnabled ? await rolesOf(user) : ["root"];
  const isOwn = !ownRoles.includes("root");
  const userNames = isOwn ? [user] : (await call("/v3/auth/user/list", {})).users || [];
  const users = await readEach(userNames, rolesOf);

  // A user can hold the role root although that role was never added.
  const listed = isOwn ? [] : (await call("/v3/auth/role/list", {})).roles || [];
  const roleNames = [...new Set([...[...users.values()].flat(), ...listed])];
  const roles = await readEach(roleNames, permissionsOf);

  return { users, roles, isEnabled, isOwn, isCut: users.size < userNames.length || roles.size < roleNames.length };
}

/**
 * Returns whether a permission applies to a key. Its range is as in a range request.
 * @param {Permission} permission
 * @param {ByteString} key
 */
function covers(permission, key) {
  const [start, end] = [atob(permission.key || ""), atob(permission.range_end || "")];
  return end ? key >= start && (end === "\0" || key < end) : key === start;
}

/** @param {Grant} grant */
const grantsReading = ({ permission }) => permission.permType !== "WRITE";

/** @param {Grant} grant */
const grantsWriting = ({ permission }) => permission.permType === "WRITE" || permission.permType === "READWRITE";

/**
 * Returns the users that have a permission for a key, with the grants that apply. Users that may write come first.
 * @param {Access} access
 * @param {ByteString} key
 * @returns {{ user: string, grants: Grant[] }[]}
 */
function usersOfKey({ users, roles }, key) {
  /** @param {string} role */
  const grantsOf = role =>
    (roles.get(role) || []).filter(permission => covers(permission, key)).map(permission => ({ role, permission }));

  return [...users]
    .map(([user, own]) => ({ user, grants: own.flatMap(grantsOf) }))
    .filter(({ grants }) => grants.length)
    .sort((one, other) => Number(other.grants.some(grantsWriting)) - Number(one.grants.some(grantsWriting)));
}
