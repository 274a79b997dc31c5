// This file calls the JSON gateway with the user's token, and explains failures to the user.
//
// It uses `askLogin` from login.js, which comes later in the joined script, because any call can require the user to log in.

/** A call was refused, and the message says why. */
class Refused extends Error {}

/** A member cannot serve a call now. Another member may, or this one later. */
class Unavailable extends Refused {}

/** These are gRPC's codes CANCELLED, DEADLINE_EXCEEDED and UNAVAILABLE. */
const UNAVAILABLE_CODES = [1, 4, 14];

/**
 * A parser turns the body of a response into a reply.
 * @typedef {(response: Response) => Promise<unknown>} Parser
 */

const STRANGE_HOME =
  "The server at this page's address was replaced, and the dashboard cannot confirm that it belongs to the same cluster. Reload the page to use that server.";
const NO_MEMBER = "No member is responding.";
const TOO_LARGE =
  "The request is larger than the cluster accepts, so nothing was changed. The limit is --max-request-bytes, which is 1.5 MiB by default.";

/** This member answered the last call. */
let answering = "";

/** @param {unknown} error */
const isLoginRefusal = error =>
  /user name is empty|invalid auth token|revision of auth store is old/.test(messageOf(error));

/** @param {unknown} error */
const isDenied = error => /permission denied/.test(messageOf(error));

/**
 * Returns whether a call failed only because no member could serve it now.
 * @param {unknown} error
 */
const isTransient = error => !(error instanceof Refused) || error instanceof Unavailable;

/**
 * Returns whether a change may have been applied although it failed. A member that gives up waiting for its cluster does
 * not know the outcome either.
 * @param {unknown} error
 */
const isUncertain = error =>
  !(error instanceof Refused) || /timed out|deadline|leader changed|stopped|write was made/.test(error.message);

/** @param {ErrorReply} reply */
const refusalOf = ({ code = 0, message }) => new (UNAVAILABLE_CODES.includes(code) ? Unavailable : Refused)(message);

/**
 * Returns the error for a response with an error status. A load balancer answers in place of a member that is down.
 * @param {Response} response
 */
async function failureOf(response) {
  // A member that refuses this page's origin says why in plain text.
  if (response.status === 403 && response.headers.get("Content-Type")?.startsWith("text/plain")) {
    return new Refused((await response.text()).trim());
  }

  /** @type {ErrorReply | undefined} */
  const reply = await response.json().catch(() => undefined);
  if (response.status === 413) return new Refused("The request is too large.");
  if (reply?.message) return refusalOf(reply);

  const text = `The server answered with HTTP status ${response.status}.`;
  return response.status >= 500 ? new Error(text) : new Refused(text);
}

/**
 * Sends a request to the gateway. The caller checks the address first.
 * @param {string} base
 * @param {string} path
 * @param {object | object[]} body A stream takes several messages.
 * @param {AbortSignal} signal
 * @param {Record<string, string>} metadata
 */
function post(base, path, body, signal, metadata = {}) {
  const headers = { "Content-Type": "application/json", ...authorization(), ...metadata };
  const messages = [body].flat().map(message => JSON.stringify(message));
  // The query tells the member that this client knows that its certificate names no user here.
  return request(`${base}${path}?dashboard`, { method: "POST", headers, body: messages.join("\n"), signal });
}

/**
 * Calls the member at an address. The caller checks the address first.
 * @template {keyof Calls} Path
 * @param {string} base
 * @param {Path} path
 * @param {Calls[Path]["request"]} body
 * @param {Parser} parse
 * @returns {Promise<Calls[Path]["reply"]>}
 */
async function ask(base, path, body, parse = response => response.json()) {
  const response = await (path.startsWith("/dashboard/")
    ? request(`${base}${path}?${new URLSearchParams(/** @type {Record<string, string>} */ (body))}`, { headers: authorization() })
    : post(base, path, body, AbortSignal.timeout(CALL_LIMIT_MS)));
  if (!response.ok) throw await failureOf(response);

  const answer = /** @type {Calls[Path]["reply"]} */ (await parse(response));
  checkHeader(answer.header);
  return answer;
}

/**
 * Passwords and changes cannot be taken back, so they go only to the address that the user chose.
 * @template {keyof Calls} Path
 * @param {Path} path
 * @param {Calls[Path]["request"]} body
 */
async function askHome(path, body) {
  await check("").catch(error => {
    const trouble = error instanceof Stranger ? "has not rejoined its cluster" : "is not responding";
    const advice = `The member at this page's address ${trouble}. Try again, or open the dashboard of another member.`;
    throw new Refused(`The request was not sent. ${isHomeStrange ? STRANGE_HOME : advice}`);
  });

  return ask("", path, body);
}

/**
 * Asks the members in turn until one answers. The call must only read, because it may be repeated.
 * @template {keyof Calls} Path
 * @param {Path} path
 * @param {Calls[Path]["request"]} body
 * @param {Parser} [parse]
 */
async function call(path, body, parse) {
  const [turn, used] = [sessionTurn, token];
  /** @type {unknown[]} */
  const failures = [];

  for (const base of bases()) {
    try {
      await check(base);
      const answer = await ask(base, path, body, parse);
      failing.delete(base);
      if (turn !== sessionTurn) throw new Refused("The user has changed.");
      answering = answer.header?.member_id || answering;
      return answer;
    } catch (error) {
      failures.push(error);
      // A member that restarted may refuse the token, while the others accept it.
      if (!isTransient(error) && !(used && isLoginRefusal(error))) break;
      failing.add(base);
    }
  }

  // An answer or a timeout says more than a member that is down.
  const failure = failures.findLast(error => error instanceof Refused) ?? failures.find(isTimeout) ?? failures.at(-1);
  if (isLoginRefusal(failure) && turn === sessionTurn && used === token) askLogin();
  throw failure;
}

/**
 * Returns the text that tells the user why a call failed.
 * @param {unknown} error
 */
function reason(error) {
  if (isDenied(error)) return "Permission denied. Your roles do not grant the required permission.";
  if (isTransient(error) && isConnected && isLeaderless) return "The cluster has no leader, and this request needs a quorum.";
  if (error instanceof Stranger) return "The dashboard cannot confirm that the responding server belongs to this cluster.";
  if (isTimeout(error)) return "The request timed out.";
  if (!(error instanceof Refused)) return NO_MEMBER;
  if (/request is too large|larger than max/.test(error.message)) return TOO_LARGE;
  return error.message.replace(/^(etcdserver|quorate): /, "");
}
