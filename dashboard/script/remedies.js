// This file implements the dialog that sets and removes rate limits and quotas, and that disconnects or blocks clients.
//
// It uses `refreshClients` from client_page.js, which comes later in the joined script.

/** These are the times that the dialog offers, in seconds. */
const REMEDY_TIMES = { 600: "10 minutes", 3600: "1 hour", 86400: "1 day" };

/** Each opening of the dialog increases this number. */
let remedyTurn = 0;

/** @typedef {Pick<Limit, "scope" | "name">} Target */

/** @param {Target} target */
const targetText = ({ scope = "USER", name }) => `${scope.toLowerCase()}:${shown(bytesOf(name))}`;

/**
 * Asks all members that the page can reach, and names the others.
 * @template {keyof Calls} Path
 * @param {Path} path
 * @param {Calls[Path]["request"]} body
 */
async function askAll(path, body) {
  /** @type {Calls[Path]["reply"][]} */
  const replies = [];
  /** @type {string[]} */
  const missing = [];

  const asked = [...members.values()].map(async ({ member, base, status }) => {
    try {
      if (base === undefined || !status) throw new Refused("The dashboard cannot reach that member.");
      await check(base);
      replies.push(await ask(base, path, body));
    } catch (error) {
      if (member.name) missing.push(`The clients of member ${plain(member.name)} are not included. ${reason(error)}`);
    }
  });
  await Promise.all(asked);
  return { replies, missing };
}

/**
 * Opens the dialog. Its button runs `act`, which returns the text of the result.
 * @param {{ title: string, hint: string, button: string, time?: string, endless?: string }} texts `time` labels the list
 *   of durations, and `endless` labels its last entry, which sets no duration.
 * @param {Target[]} targets
 * @param {(target: Target) => string[]} fieldsFor This returns the fields that apply to a target.
 * @param {(target: Target, seconds: string) => Promise<string>} act
 */
function openRemedy({ title, hint, button, time = "", endless = "" }, targets, fieldsFor, act) {
  say("remedy-title", title);
  say("remedy-hint", hint);
  say("remedy-time-name", time);
  say("remedy-yes", button);
  say("remedy-failure", "");
  $("remedy-form").reset();

  const times = [...Object.entries(REMEDY_TIMES), ["0", endless]];
  $("remedy-time").replaceChildren(...times.map(([value, text]) => element("option", { value }, text)));
  $("remedy-target").replaceChildren(...targets.map(target => element("option", {}, targetText(target))));

  const target = () => targets[$("remedy-target").selectedIndex];
  const showFields = () => {
    const wanted = fieldsFor(target());
    for (const name of ["requests", "keys", "size", "dry"]) $(`remedy-${name}-label`).hidden = !wanted.includes(name);
  };
  $("remedy-target").onchange = showFields;
  $("remedy-target-label").hidden = $("remedy-time-label").hidden = !targets.length;
  showFields();

  // The user may close the dialog, or open it for something else, before the reply arrives.
  const [turn, session] = [++remedyTurn, sessionTurn];
  const isOpen = () => turn === remedyTurn && $("remedy").open;
  /** @type {(text: string, tone: Tone) => void} */
  const report = (text, tone) => {
    $("remedy-result").className = `notice ${tone}`;
    if (session === sessionTurn) say("remedy-result", text);
  };
  $("remedy-yes").disabled = false;

  $("remedy-form").onsubmit = async event => {
    event.preventDefault();
    $("remedy-yes").disabled = true;
    try {
      report(await act(target(), targets.length ? $("remedy-time").value : "0"), "good");
      if (isOpen()) $("remedy").close();
      refreshClients();
    } catch (error) {
      const text = changeFailure(error);
      if (isOpen()) say("remedy-failure", text);
      else report(text, "bad");
    }
    if (isOpen()) $("remedy-yes").disabled = false;
  };
  $("remedy").showModal();
}

/** @param {Target[]} targets */
function askLimit(targets) {
  const hint =
    "A rate limit delays requests. A quota refuses writes that would exceed it. An empty field leaves that limit unchanged.";
  const texts = { title: "Set a rate limit or quota", hint, button: "Set limit", time: "Duration", endless: "until removed" };
  /** @param {Target} target */
  const fieldsFor = ({ scope }) => (scope === "PREFIX" ? ["requests", "keys", "size", "dry"] : ["requests", "dry"]);

  openRemedy(texts, targets, fieldsFor, async (target, seconds) => {
    /** @type {[Limit["kind"], string, number][]} */
    const fields = [
      ["REQUESTS", $("remedy-requests").value, 1],
      ["KEYS", $("remedy-keys").value, 1],
      ["BYTES", $("remedy-size").value, 2 ** 20],
    ];
    const set = fields
      .filter(([kind, text]) => text && (kind === "REQUESTS" || target.scope === "PREFIX"))
      .map(([kind, text, unit]) => ({ ...target, kind, amount: String(Math.round(Number(text) * unit)), dry_run: $("remedy-dry").checked }));
    if (!set.length) throw new Refused("Enter at least one limit.");
    if (!set.every(({ amount }) => /^\d{1,15}$/.test(amount))) {
      throw new Refused("A limit is negative or too large. Enter a smaller number, or leave its field empty.");
    }

    await askHome("/v3/quorate/limit", { set, seconds });
    if (set[0].dry_run) return `A dry run on ${targetText(target)} was started. It only counts what the limit would delay or refuse.`;
    return `The limit on ${targetText(target)} was set.`;
  });
}

/**
 * @param {Target[]} targets These are the user and the address of the client, if it has them.
 * @param {Int64} [id] Without a block, only this connection is closed.
 */
function askDisconnect(targets, id) {
  const hint =
    "Clients reconnect immediately. If you also block them, the cluster refuses all their requests except administrative ones. A block never applies to root.";
  const endless = id ? "do not block; close only this connection" : "do not block";
  const texts = { title: "Disconnect", hint, button: "Disconnect", time: "Block for", endless };

  openRemedy(texts, targets, () => [], async (target, seconds) => {
    const isBlocked = seconds !== "0";
    if (isBlocked) await askHome("/v3/quorate/limit", { set: [{ ...target, kind: "BLOCK" }], seconds });

    const field = target?.scope === "ADDRESS" ? "address" : "user";
    const request = id && !isBlocked ? { id } : { [field]: decoded(bytesOf(target.name)) };
    const { replies, missing } = await askAll("/v3/quorate/kill", request);

    const closed = replies.reduce((sum, reply) => sum + Number(reply.closed || 0), 0);
    return [`Closed ${counted(closed, "connection")}.`, ...(isBlocked ? [`${targetText(target)} is blocked.`] : []), ...missing].join(" ");
  });
  // A block lets the leases of all of a user's clients expire, so the operator has to choose it.
  $("remedy-time").value = "0";
}

/** @param {Target} target */
function askRemoval(target) {
  const hint = "This removes the rate limits and quotas of this target, and also lifts any block.";
  const texts = { title: `Remove all limits on ${targetText(target)}?`, hint, button: "Remove limits" };

  openRemedy(texts, [], () => [], async () => {
    await askHome("/v3/quorate/limit", { remove: [target] });
    return `The limits on ${targetText(target)} were removed.`;
  });
}

$("remedy-no").onclick = () => $("remedy").close();
