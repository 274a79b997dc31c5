// This file logs the user in and out, and keeps the login and the rights in line with the cluster.
//
// It uses `tick` and `setPaused` from start.js, which comes later in the joined script.

/** Unsaved texts belong to this user, who finds them again after an expired login. */
let lastUser = "";
/**
 * The page read the user's rights at this revision of the users and roles.
 * @type {Int64 | undefined}
 */
let rightsRevision;
let isReadingLogin = false;
/**
 * The end of a login has interrupted this watch of `lastUser`.
 * @type {Watch | undefined}
 */
let interruptedWatch;

/** The page keeps trying to end the sessions of at most this many former tokens. */
const FORMER_TOKENS_MAX = 8;
/**
 * The page no longer uses these tokens, but no member has confirmed the end of their sessions.
 * @type {string[]}
 */
let formerTokens = [];
/** This text tells the outcome of the last attempt to end those sessions. */
let endOfSessions = Promise.resolve("");

/** @param {string[]} tokens */
function keepFormerTokens(tokens) {
  formerTokens = tokens.slice(-FORMER_TOKENS_MAX);
  saveInTab("quorate-former-tokens", formerTokens);
}

/**
 * Replaces the page's token, and ends the earlier sessions. A token that one member refuses may still be valid at the others.
 * @param {Login} [login]
 */
function useLogin(login) {
  if (token && token !== login?.token) keepFormerTokens([...formerTokens, token]);
  token = login?.token ?? "";
  saveInTab("quorate-login", login);

  // An open watch would end with its session, so it connects again with the new token.
  watch?.connection?.abort();
  endOfSessions = Promise.all(formerTokens.map(endSession)).then(doubts => doubts.findLast(Boolean) ?? "You have logged out.");
}

function forgetWork() {
  edits.clear();
  interruptedWatch = undefined;
}

/**
 * Removes everything that the page has read for one user, and continues as another.
 * @param {string} name The name is "" for no user.
 */
function changeUser(name) {
  sessionTurn++;
  userName = name;
  rightsRevision = undefined;
  forgetRights();
  clearViews();
  // The page does not poll while it shows the login form, and the empty views have no age.
  isLost = false;
  heardAt = Date.now();

  if (name && lastUser && name !== lastUser) forgetWork();
  lastUser = name || lastUser;
  say("user", "");
  $("logout").hidden = true;
}

/**
 * Shows the views with the rights of a user.
 * @param {Login} [login] It is absent while authentication is off.
 */
async function beginSession(login) {
  const name = login?.name ?? "";
  useLogin(login);

  // A user who renews a login keeps the open watch and everything else on the page.
  if (needsLogin || name !== userName) changeUser(name);
  const turn = sessionTurn;
  needsLogin = false;
  guardAddress();
  // If this fails, `followLogin` tries again.
  if (login) await readRights().catch(() => {});
  if (turn !== sessionTurn) return;

  say("user", name);
  $("logout").hidden = !login;
  $("login").hidden = true;
  goToOwnPrefix();
  showSavedDeletions();
  route();
  if (interruptedWatch) startWatch(interruptedWatch.name, interruptedWatch.isPrefix, interruptedWatch.next);
  interruptedWatch = undefined;
}

/** Ends the session, removes the user's data from the page and from its address, and shows the login form. */
function askLogin() {
  if (needsLogin) return;
  guardAddress();
  say("login-reason", token ? "Your login has ended." : "Authentication is enabled.");
  say("login-failure", "");

  const isTyping = document.activeElement?.matches("input, textarea");
  interruptedWatch = watch;
  useLogin();
  needsLogin = true;
  changeUser("");
  setPaused(false);

  $("login").hidden = false;
  showState("login required", "warn");
  showClusterName();
  route();
  // The rest of a text, which may be a secret, must not appear as the user's name.
  if (!isTyping) $("login-name").focus();
}

/**
 * A member that has restarted counts a token's age from the login, so it may refuse a token that the others accept.
 * The page then keeps working, and offers the login form above the view.
 */
function offerRenewal() {
  const names = sortedMembers()
    .filter(seen => token && seen.refusedToken === token)
    .map(({ member }) => nameOf(member.ID));
  $("login").hidden = !names.length;
  if (names.length) say("login-reason", `Your login has ended at ${names.join(" and ")}. Log in again to use all members.`);
}

/** Notices that authentication was enabled or disabled, or that the user's rights have changed. */
async function followLogin() {
  if (isReadingLogin) return;
  isReadingLogin = true;

  try {
    const { enabled, authRevision } = await call("/v3/auth/status", {});
    if (!enabled && (needsLogin || token)) await beginSession();
    if (enabled && !token) askLogin();
    if (!enabled || !token || authRevision === rightsRevision) return;

    const hasChanged = await readRights();
    rightsRevision = authRevision;
    if (!hasChanged) return;
    goToOwnPrefix();
    rereadViews();
  } catch {
    // The next poll asks again.
  } finally {
    isReadingLogin = false;
  }
}

$("login-form").onsubmit = async event => {
  event.preventDefault();
  const name = $("login-name").value;
  const password = $("login-password").value;
  $("login-password").value = "";
  say("login-failure", "");

  try {
    const reply = await askHome("/v3/auth/authenticate", { name, password });
    await beginSession({ name, token: reply.token });
    await tick();
  } catch (error) {
    say("login-failure", reason(error));
    $("login-password").focus();
  }
};

/**
 * Asks the members in turn to end the session of a token, and returns the text for the user if it stays valid.
 * A repetition does no harm.
 * @param {string} ended
 */
async function endSession(ended) {
  for (const base of bases()) {
    try {
      await check(base);
      const signal = AbortSignal.timeout(CALL_LIMIT_MS);
      const response = await post(base, "/dashboard/logout", {}, signal, { Authorization: ended });
      if (!response.ok) continue;

      /** @type {LogoutReply} */
      const reply = await response.json();
      if (reply.ended) keepFormerTokens(formerTokens.filter(other => other !== ended));
      return reply.ended ? "" : `You have logged out of this tab only. ${reply.message}`;
    } catch {
      failing.add(base);
    }
  }
  return "You have logged out of this tab, but no member confirmed the end of the session. Its token may stay valid until it expires.";
}

async function logOut() {
  $("leave").close();
  saveInTab("quorate-deletions");
  askLogin();
  forgetWork();
  history.replaceState(null, "");
  say("login-reason", "Logging out…");

  const turn = sessionTurn;
  const outcome = await endOfSessions;
  if (turn === sessionTurn) say("login-reason", outcome);
}

$("logout").onclick = () => ([...edits.values()].some(isChanged) ? $("leave").showModal() : logOut());
$("leave-yes").onclick = logOut;
$("leave-no").onclick = () => $("leave").close();
