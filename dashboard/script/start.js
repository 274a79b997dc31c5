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

// A call that is made before the saved login is back would show the login form.
resumeLogin()
  .catch(() => {})
  .then(() => {
    document.onvisibilitychange = tickIfSeen;
    setInterval(tickIfSeen, INTERVAL_MS);
    route();
    tick();
  });
