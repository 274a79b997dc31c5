// This file logs the user in and out.

/** The tab keeps its login under this name, so that a reload does not log the user out. */
const SAVED_LOGIN = "quorate-login";

let lastUser = "";

/** @param {{ cluster: string, name: string, token: string }} [login] Without it, the saved login is removed. */
function saveLogin(login) {
  try {
    if (login) sessionStorage.setItem(SAVED_LOGIN, JSON.stringify(login));
    else sessionStorage.removeItem(SAVED_LOGIN);
  } catch {
    // A browser that forbids storage asks for the password again after a reload.
  }
}

/** Continues the tab's login, unless the page's address leads to another cluster than the one that issued the token. */
async function resumeLogin() {
  /** @type {{ cluster: string, name: string, token: string } | null} */
  const login = JSON.parse(sessionStorage.getItem(SAVED_LOGIN) ?? "null");
  if (!login) return;

  await check("");
  if (!timeline || timeline !== login.cluster) return;
  token = login.token;
  await showUser(login.name);
}

/** @param {string} name */
async function showUser(name) {
  // Without its roles the user can still type a prefix.
  await readOwnPermissions(name).catch(() => {});
  if (!token) return;
  needsLogin = false;

  // After an expired login, the same user finds unsaved texts again.
  if (name !== lastUser) edits.clear();
  lastUser = name;

  $("login").hidden = true;
  $("logout").hidden = false;
  $("user").textContent = name;
}

/** Forgets the token, removes the user's keys and leases from the page, and shows the login form. */
function askLogin() {
  if (needsLogin) return;
  token = "";
  saveLogin();
  needsLogin = true;

  closeWatch();
  clearServices();
  clearClients();
  clearAccess();
  clearBackup();
  closeRemoval();
  closeDiff();
  showResult("");
  closeEarlierDeletions();
  $("confirm").close();
  $("events-section").hidden = true;
  listing = chosen = undefined;
  browseTurn++;
  keyTurn++;

  for (const id of [
    "facts",
    "members",
    "keys",
    "crumbs",
    "own-prefixes",
    "events",
    "history",
    "value",
    "leases",
    "lease-count",
    "key-title",
    "key-facts",
    "keys-note",
    "key-note",
    "history-note",
    "user",
  ]) {
    $(id).replaceChildren();
  }
  const fields = /** @type {const} */ ([
    "prefix",
    "find",
    "under",
    "lease-id",
    "access-key",
    "editor-name",
    "editor-value",
  ]);
  for (const id of fields) $(id).value = "";
  $("key-access").removeAttribute("href");
  for (const id of ["alarms", "warnings", "failure", "lease-result"]) say(id, "");

  $("logout").hidden = true;
  $("login").hidden = false;
  showState("login required", "warn");
  showClusterName();
  route();
  $("login-name").focus();
}

$("login-form").onsubmit = async event => {
  event.preventDefault();
  const name = $("login-name").value;
  const password = $("login-password").value;
  $("login-password").value = "";
  say("login-failure", "");

  try {
    token = (await askHome("/v3/auth/authenticate", { name, password })).token;
    saveLogin({ cluster: timeline, name, token });
    await showUser(name);
    route();
    await tick();
  } catch (error) {
    say("login-failure", reason(error));
    $("login-password").focus();
  }
};

$("logout").onclick = () => {
  go({ prefix: "", key: "", under: "", lease: "", access: "" });
  edits.clear();
  askLogin();
};
