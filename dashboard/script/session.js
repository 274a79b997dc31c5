// This file holds the page's one record of its connection, its login and its rights. All views read this record, and
// only identity.js, members.js, views.js, login.js and rights.js change it.
//
// It uses `timeline` from identity.js, which comes later in the joined script.

/** At least one member answered the last poll. */
let isConnected = false;
/** The last poll has failed at every member. Before its first answer or failure, the page is neither connected nor lost. */
let isLost = false;
/** A member refused the last poll for this reason, such as a block of the browser's address. */
let pollRefusal = "";
/** A member last answered a poll at this time, in milliseconds since 1970. */
let heardAt = Date.now();
/** Members answer, but none of them knows a leader. */
let isLeaderless = false;
/** This member leads in the newest term for which a member knows a leader. */
let leaderId = "";
let raftTerm = 0;
/** This is the highest revision that a member reported at the last poll. */
let storeRevision = 0;
/** The members may run on an earlier copy of their data, so a revision does not show that a view is up to date. */
let mayHaveGoneBack = false;
/** This is the highest revision of a compaction that a member reported. */
let compactRevision = 0;

let token = "";
/** The name is "" while no user is logged in, and while authentication is off. */
let userName = "";
let needsLogin = false;
/** This is true for a user with the role root, while authentication is off, and until the page knows the user's roles. */
let isRoot = true;
/** Each change of the user increases this number, so that replies for an earlier user are dropped. */
let sessionTurn = 0;

/** @returns {Record<string, string>} */
const authorization = () => (token ? { Authorization: token } : {});

/**
 * Keeps a value for this tab and this cluster, so that it survives a reload.
 * @template {keyof Saved} Name
 * @param {Name} name
 * @param {Saved[Name]} [value] Without it, the saved value is removed.
 */
function saveInTab(name, value) {
  try {
    if (value) sessionStorage.setItem(name, JSON.stringify({ cluster: timeline, value }));
    else sessionStorage.removeItem(name);
  } catch {
    // A browser that forbids storage loses the value at a reload.
  }
}

/**
 * Returns a saved value, unless the page's address now leads to another cluster.
 * @template {keyof Saved} Name
 * @param {Name} name
 * @returns {Saved[Name] | undefined}
 */
function savedInTab(name) {
  try {
    const { cluster, value } = JSON.parse(sessionStorage.getItem(name) ?? "{}");
    return timeline && cluster === timeline ? value : undefined;
  } catch {
    return undefined;
  }
}
