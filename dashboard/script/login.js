// This file logs the user in and out.

let lastUser = "";

/** Forgets the token, removes the user's keys and leases from the page, and shows the login form. */
function askLogin() {
  if (needsLogin) return;
  token = "";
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
    // Without its roles the user can still type a prefix.
    await readOwnPermissions(name).catch(() => {});
    needsLogin = false;

    // After an expired login, the same user finds unsaved texts again.
    if (name !== lastUser) edits.clear();
    lastUser = name;

    $("login").hidden = true;
    $("logout").hidden = false;
    $("user").textContent = name;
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
