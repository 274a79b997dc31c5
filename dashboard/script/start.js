// This file starts the page, and polls the cluster while the page is visible and not paused.

/** A poll waits this long for slow members before it shows the others. */
const LOOK_WAIT_MS = 1500;

let isTicking = false;

/** Polls the cluster once, and lets the login, the watch and the open view follow it. */
async function tick() {
  if (isTicking || isPaused || document.hidden) return;
  // The state of authentication needs a quorum, so the poll does not wait for it.
  if (needsLogin || !isLeaderless) followLogin();
  if (needsLogin) return;

  isTicking = true;
  await lookAtAll(LOOK_WAIT_MS).finally(() => (isTicking = false));
  if (needsLogin || isPaused) return;

  showCluster();
  offerRenewal();
  followWatch();
  followHealth();
  if (isConnected) {
    followSaves();
    refreshView();
  } else {
    showAge();
  }
}

/** @param {boolean} pauses */
function setPaused(pauses) {
  if (pauses === isPaused) return;
  isPaused = pauses;
  $("pause").textContent = isPaused ? "Resume" : "Pause";
  $("pause").setAttribute("aria-pressed", String(isPaused));
  showState(isPaused ? "paused" : "connecting", "warn");
  showAge();
}

async function start() {
  // The saved values belong to one cluster, so the page must know its cluster first.
  await check("").catch(() => {});
  formerTokens = savedInTab("quorate-former-tokens") ?? [];
  await beginSession(savedInTab("quorate-login"));

  document.onvisibilitychange = tick;
  setInterval(() => {
    if (document.hidden) return;
    // A poll can hang for many seconds, and the page ages meanwhile.
    showHeader();
    showAge();
    tick();
  }, INTERVAL_MS);
  tick();
}

$("pause").onclick = () => setPaused(!isPaused);
start();
