// This file starts the page, and polls the cluster while the page is visible and not paused.

let isPaused = false;

const tickIfSeen = () => {
  if (!isPaused && !document.hidden) tick();
};

$("pause").onclick = () => {
  isPaused = !isPaused;
  $("pause").textContent = isPaused ? "Resume" : "Pause";
  $("pause").setAttribute("aria-pressed", String(isPaused));
};

document.onvisibilitychange = tickIfSeen;
setInterval(tickIfSeen, INTERVAL_MS);
route();
tick();
