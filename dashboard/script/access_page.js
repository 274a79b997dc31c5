// This file shows the Users page, which lists the users, roles and permissions (RBAC). The page is read-only.

const ACCESS_TABLES = ["key-users", "users", "roles"];
/** A role's row shows at most this many permissions. */
const PERMISSIONS_MAX = 50;

/**
 * The page shows these users and roles. `version` changes with each change of them.
 * @type {(Access & { version: string }) | undefined}
 */
let access;
/** Each logout increases this number, so that replies for an earlier user are dropped. */
let accessTurn = 0;
let isReadingAccess = false;

/**
 * Returns the keys of a permission in words.
 * @param {Permission} permission
 * @returns {Content[]}
 */
function scopeOf(permission) {
  const own = placeOfPermission(permission);
  if (own?.key) return ["the key ", nameLink(typed(own.key), linkToKey(own.key))];
  if (own && !own.prefix) return ["all keys"];
  if (own) return ["the prefix ", nameLink(typed(own.prefix), linkTo({ view: "keys", api: "v3", ...own }))];

  const [start, end] = [permission.key, permission.range_end].map(key => bytesText(shown(bytesOf(key))));
  return permission.range_end === "AA==" ? ["all keys from ", start] : ["the keys from ", start, " up to but excluding ", end];
}

/** @param {Permission} permission */
const permissionText = permission => [
  `${{ READ: "read", WRITE: "write", READWRITE: "read and write" }[permission.permType ?? "READ"]} `,
  ...scopeOf(permission),
];

/** @type {(names: string[], ifNone: string) => Cell} */
const namesCell = (names, ifNone) => (names.length ? [names.map(plain).join(", "), "names"] : [ifNone, "soft"]);

/**
 * Shows which users can read and write the key that the page's URL names.
 * @param {Access} known
 */
function showKeyUsers(known) {
  const found = place.access ? usersOfKey(known, atob(base64(typed(place.access)))) : [];
  /** @type {(isGranted: boolean) => Cell} */
  const verdict = isGranted => (isGranted ? element("span", { className: "pill good" }, "yes") : ["no", "soft"]);
  /** @param {Grant} grant */
  const cause = ({ role, permission }) => element("div", {}, `${plain(role)}: `, ...permissionText(permission));

  const rows = found.map(({ user, grants }) =>
    row([plain(user), "names"], verdict(grants.some(grantsWriting)), verdict(grants.some(grantsReading)), [
      ...grants.map(cause),
      "names",
    ]),
  );
  fill(
    "key-users",
    rows,
    known.isOwn ? "Your roles grant no permission for this key." : "No user has a permission for this key.",
  );
  $("key-users-box").hidden = !place.access;

  const writers = found.filter(({ grants }) => grants.some(grantsWriting)).length;
  let answer = `${known.isCut ? "At least " : ""}${counted(writers, "user")} can write this key.`;
  if (known.isOwn) answer = `You ${writers ? "can" : "cannot"} write this key.`;
  if (!known.isEnabled)
    answer = "Every client can write this key. If you enable authentication, these permissions will apply:";
  say("access-answer", place.access ? answer : "");
}

/** @param {Access} known */
function showAccess(known) {
  const { users, roles, isEnabled, isOwn, isCut } = known;
  const warnings = [
    !isEnabled &&
      "Authentication is disabled, so every client can read and write all keys. To enable it, run: quorate ctl auth enable",
    isCut && `The dashboard reads only the first ${count(ACCOUNTS_MAX)} users and roles, so the results may be incomplete.`,
  ];
  say("access-gaps", warnings.filter(Boolean).join("\n"));
  say("access-note", isOwn ? "Only a user with the root role can see other users and their roles." : "");

  fill(
    "users",
    [...users].map(([name, own]) => row([plain(name), "names"], namesCell(own, "no roles"))),
    "no users",
  );
  say("user-count", isOwn ? "" : count(users.size));

  const roleRows = [...roles].map(([name, permissions]) => {
    const lines = permissions
      .slice(0, PERMISSIONS_MAX)
      .map(permission => element("div", {}, ...permissionText(permission)));
    if (permissions.length > lines.length)
      lines.push(element("div", {}, `and ${count(permissions.length - lines.length)} more`));
    if (name === "root") lines.push(element("div", {}, "administer the cluster"));

    const holders = [...users].filter(([, own]) => own.includes(name)).map(([user]) => user);
    return row(
      [plain(name), "names"],
      lines.length ? [...lines, "names"] : ["none", "soft"],
      namesCell(holders, "no users"),
    );
  });
  fill("roles", roleRows, "no roles");
  say("role-count", isOwn ? "" : count(roles.size));
  showKeyUsers(known);
}

/** Empties the page. All tables show the note. */
function clearAccess(note = "") {
  accessTurn++;
  access = undefined;
  isReadingAccess = false;

  for (const id of ACCESS_TABLES) fill(id, [], note);
  for (const id of ["access-gaps", "access-note", "access-answer", "user-count", "role-count"]) say(id, "");
}

/** Reads the users and roles again if they have changed. */
async function refreshAccess() {
  if (isReadingAccess) return;
  isReadingAccess = true;
  const turn = accessTurn;

  try {
    const { enabled = false, authRevision } = await call("/v3/auth/status", {});
    const version = `${enabled} ${authRevision}`;
    const known = access?.version === version ? access : { ...(await readAccess(userName, enabled)), version };
    if (turn !== accessTurn) return;

    isReadingAccess = false;
    if (known !== access) showAccess(known);
    access = known;
  } catch (error) {
    // The last result goes too, because the permissions may have changed.
    if (turn === accessTurn) clearAccess(reason(error));
  }
}

/** Shows the page for the key of the current place. */
function openAccess() {
  $("access-key").value = place.access;
  $("key-users-box").hidden = !place.access;
  if (access) showAccess(access);
}

$("access-form").onsubmit = event => {
  event.preventDefault();
  go({ access: $("access-key").value });
};
