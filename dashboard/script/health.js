// This file shows the verdict on the cluster's health in the page's header, and the findings and remedies below it.
//
// A member judges the cluster by the rules of `quorate ctl health`. The page adds only what no member can know: the state
// of its own connection. It uses `showCluster` from cluster.js, which comes later in the joined script.

/** This table maps each kind of finding to the ID of its notice. */
const NOTICES = { failure: "failure", alarm: "alarms", warning: "warnings" };

/** @type {{ reply?: HealthReply, failure?: string, askedAt: number, answeredAt: number } | undefined} */
let health;
let isReadingHealth = false;

/** Returns the last answer about the cluster's health, unless it says nothing about the present. */
const currentHealth = () => (isConnected && health && Date.now() - health.answeredAt < STALE_MS ? health : undefined);

/** Asks for a new verdict. That takes seconds if a member hangs, so the poll does not wait for it. */
async function followHealth() {
  // The next connection must not begin with an old verdict.
  if (!isConnected) health = undefined;
  if (!isConnected || isReadingHealth) return;
  isReadingHealth = true;
  const [turn, askedAt] = [sessionTurn, Date.now()];

  const answer = await call("/dashboard/health", {}).then(
    reply => ({ reply }),
    error => ({ failure: reason(error) }),
  );
  isReadingHealth = false;
  if (turn !== sessionTurn || isPaused) return;

  health = { ...answer, askedAt, answeredAt: Date.now() };
  showCluster();
}

/** @type {(kind: Finding["kind"], text: string) => Finding} */
const ownFinding = (kind, text) => ({ kind, text, commands: [] });

/** Returns a warning if the page can read, but not write. */
function homeFindings() {
  if (isHomeStrange) return [ownFinding("warning", STRANGE_HOME)];
  if (!members.get(homeId)?.failure || !failing.has("") || answering === homeId) return [];

  const [home, other] = [homeId, answering].map(nameOf);
  const text = `Member ${home} served this page, but the dashboard now reads from member ${other}.`;
  return [ownFinding("warning", `${text} To change keys, open that member's dashboard.`)];
}

/** @returns {Pick<HealthReply, "summary" | "tone" | "findings">} */
function headerOf() {
  if (isLost && pollRefusal) return { summary: "refused", tone: "bad", findings: [ownFinding("failure", pollRefusal)] };
  if (isLost) {
    const text = isHomeStrange ? STRANGE_HOME : `${NO_MEMBER} The dashboard keeps retrying.`;
    return { summary: "no connection", tone: "bad", findings: [ownFinding("failure", text)] };
  }

  const { reply, failure } = currentHealth() ?? {};
  if (reply) return { ...reply, findings: [...reply.findings, ...homeFindings()] };
  if (!failure) return { summary: "connecting", tone: "warn", findings: [] };

  const text = `The dashboard cannot read the cluster's health. ${failure} Run \`quorate ctl health --cluster\`.`;
  return { summary: "health unknown", tone: "warn", findings: [ownFinding("warning", text), ...homeFindings()] };
}

/** @param {Finding} finding */
function findingBox({ text, commands }) {
  const parts = text.split(/`(quorate [^`]*)`/).map((part, at) => (at % 2 ? element("code", {}, part) : part));
  return element("div", {}, element("p", {}, ...parts), ...commands.map(commandBox));
}

function showHeader() {
  if (needsLogin || isPaused) return;

  const { summary, tone, findings } = headerOf();
  showState(summary, tone);
  for (const [kind, id] of Object.entries(NOTICES)) {
    const boxes = findings.filter(finding => finding.kind === kind).map(findingBox);
    renew($(id), boxes);
    $(id).hidden = !boxes.length;
  }
}

function clearHeader() {
  health = undefined;
  for (const id of Object.values(NOTICES)) say(id, "");
}
