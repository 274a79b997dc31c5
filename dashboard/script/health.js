// This file shows the verdict on the cluster's health in the page's header, and the findings and remedies below it.
//
// A member judges the cluster by the rules of `quorate ctl health`. The page adds only what no member can know: the state
// of its own connection, and what a client finds at the members' URLs. It uses `showCluster` from cluster.js, which comes later
// in the joined script.

/** This table maps each kind of finding to the ID of its notice. */
const NOTICES = { failure: "failure", alarm: "alarms", warning: "warnings" };

/** @type {{ reply?: HealthReply, failure?: string, askedAt: number, answeredAt: number } | undefined} */
let health;
let isReadingHealth = false;

/** Returns the last answer about the cluster's health, unless it says nothing about the present. */
const currentHealth = () => (isConnected && health && Date.now() - health.answeredAt < STALE_MS ? health : undefined);

/**
 * Returns whether a failure at the members' URLs says something about the members. It does not behind a load balancer or a
 * tunnel, or if the browser trusts only the certificate of the page's own address.
 */
function canUseClientUrls() {
  const all = [...members.values()];
  const isAdvertised = all.some(({ member }) => basesOf(member).includes(""));
  return all.some(({ base }) => base) || (isAdvertised && location.protocol === "http:");
}

/**
 * Returns what the last look found at a member's URLs, or undefined if that proves nothing.
 * @param {Seen} seen
 */
function sightingOf(seen) {
  const { member, status, failure = "", isAsked } = seen;
  if (status && isAsked) return undefined;
  if (status && !knowsLeader(seen)) return "leaderless";
  if (status) return status.errors?.length ? undefined : "led";

  const urls = basesOf(member);
  const wasTried = urls.length && !urls.includes("") && member.ID !== homeId && canUseClientUrls();
  return wasTried && ["unreachable", "not responding"].includes(failure) ? "unreachable" : undefined;
}

/** Asks for a new verdict. That takes seconds if a member hangs, so the poll does not wait for it. */
async function followHealth() {
  // The next connection must not begin with an old verdict.
  if (!isConnected) health = undefined;
  if (!isConnected || isReadingHealth) return;
  isReadingHealth = true;
  const [turn, askedAt] = [sessionTurn, Date.now()];

  const sightings = [...members].map(([id, seen]) => [id, sightingOf(seen)]).filter(([, sighting]) => sighting);
  const answer = await call("/dashboard/health", Object.fromEntries(sightings)).then(
    reply => ({ reply }),
    error => ({ failure: reason(error) }),
  );
  isReadingHealth = false;
  if (turn !== sessionTurn || isPaused) return;

  // A member that was cut off meanwhile cannot judge the others. The next call goes to one of them.
  const judge = "reply" in answer ? members.get(answer.reply.member_id) : undefined;
  const isCutOff = judge?.status && !knowsLeader(judge) && !isLeaderless;
  health = isCutOff ? undefined : { ...answer, askedAt, answeredAt: Date.now() };
  showCluster();
}

/** @type {(kind: Finding["kind"], text: string) => Finding} */
const ownFinding = (kind, text) => ({ kind, text, commands: [] });

/** Returns a warning if the page can read, but not write. */
function homeFindings() {
  if (isHomeStrange) return [ownFinding("warning", STRANGE_HOME)];
  const hasFailed = members.get(homeId)?.failure && failing.has("");
  if (!(hasFailed || adrift.has("")) || answering === homeId || isLeaderless) return [];

  const [home, other] = [homeId, answering].map(nameOf);
  const text = `Member ${home} served this page, but the dashboard now reads from member ${other}.`;
  return [ownFinding("warning", `${text} To change keys, open that member's dashboard.`)];
}

/** @returns {Pick<HealthReply, "summary" | "tone" | "findings">} */
function headerOf() {
  if (isLost && pollRefusal) return { summary: "refused", tone: "bad", findings: [ownFinding("failure", pollRefusal)] };
  if (isLost) {
    // The others refuse a page whose own member was removed, and a browser cannot tell that from a failure.
    const others = [...members.values()].flatMap(({ base }) => (base ? `${base}/dashboard` : []));
    const advice = others.length ? ` If this page's member was removed, open ${others.join(" or ")}.` : "";
    const text = isHomeStrange ? STRANGE_HOME : `${NO_MEMBER} The dashboard keeps retrying.${advice}`;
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
