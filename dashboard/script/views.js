// This file keeps the open view up to date, and shows the view's age when that fails.
//
// It uses `route` from router.js, which comes later in the joined script.

/** After a refresh, the page rests twice as long as the refresh took, but at most this long. */
const REST_MAX_MS = 10_000;

/**
 * @typedef {object} View
 * @property {() => void} [open] This prepares the view for the current place. A refresh follows.
 * @property {() => Promise<unknown>} refresh This fails if the view keeps older data because it could not read newer.
 * @property {() => void} clear This removes all that the view has read, and drops the replies that it awaits.
 * @property {number} [readAt] The view's data was current at this time. A view keeps its data while another one is open.
 */

/** @type {Record<string, View>} */
const VIEW_ACTIONS = {
  cluster: { refresh: refreshEvents, clear: clearCluster },
  keys: { open: openKeys, refresh: () => Promise.all([refreshList(), refreshKey()]), clear: clearKeys },
  leases: { open: openLeases, refresh: refreshLeases, clear: clearLeases },
  services: { open: openServices, refresh: refreshServices, clear: clearServices },
  clients: { refresh: refreshClients, clear: clearClients },
  users: { open: openAccess, refresh: refreshAccess, clear: clearAccess },
  backup: { refresh: refreshBackup, clear: clearBackup },
};

/** This record describes the refreshes of the open view. `dueAt` is infinite during a refresh. */
let freshness = { dueAt: 0, failure: "" };
let isPaused = false;

function openKeys() {
  showOwnPrefixes();
  openList();
  openPanel();
}

function clearKeys() {
  clearList();
  clearPanel();
  closeWatch();
  closeDiff();
  clearResults();
  $("own-prefixes").replaceChildren();
}

function clearViews() {
  for (const view of Object.values(VIEW_ACTIONS)) {
    view.clear();
    view.readAt = undefined;
  }
  for (const field of document.querySelectorAll(".view input:not(#axis, #restore-time)")) Object.assign(field, { value: "" });
  closeRemoval();
  closeOutcomes();
}

/** Reads the data of the views again, because the user may now read more or less of it. Unsaved texts stay. */
function rereadViews() {
  const [isNew, focused] = [chosen?.isNew, document.activeElement];
  clearList();
  chosen = undefined;
  closeDiff();
  route();
  if (isNew) chooseKey(true);
  if (isNew && focused instanceof HTMLElement) focused.focus();
}

/** Makes the next refresh read the list and the key, whatever the revision of the store is. */
function forgetRevisions() {
  mayHaveGoneBack = false;
  for (const part of [listing, chosen]) if (part && part.seenAt < Infinity) part.seenAt = 0;
}

function showAge() {
  const { readAt = heardAt } = VIEW_ACTIONS[place.view];
  const cause = isPaused ? "The dashboard is paused." : isLost ? pollRefusal || NO_MEMBER : freshness.failure;
  const isStale = !needsLogin && (cause || Date.now() - readAt > STALE_MS);
  say("age", isStale ? `This page shows the state of ${timeText(String(Math.floor(readAt / 1000)))}. ${cause}`.trim() : "");
}

function openView() {
  freshness = { dueAt: 0, failure: "" };
  VIEW_ACTIONS[place.view].open?.();
  refreshView();
}

/** Refreshes the open view, unless a refresh is in progress or was costly. */
async function refreshView() {
  const [view, mine] = [VIEW_ACTIONS[place.view], freshness];
  const began = Date.now();
  if (began < mine.dueAt) return;
  mine.dueAt = Infinity;
  if (mayHaveGoneBack) forgetRevisions();

  // A view may skip a read because the last poll found no change, so its data is only as new as that poll.
  const readAt = heardAt;
  try {
    await view.refresh();
    view.readAt = readAt;
    mine.failure = "";
  } catch (error) {
    mine.failure = reason(error);
  }
  mine.dueAt = mine.failure ? 0 : Date.now() + Math.min(2 * (Date.now() - began), REST_MAX_MS);
  showAge();
}
