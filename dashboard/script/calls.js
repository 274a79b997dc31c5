// This file calls the JSON gateway with the user's token, and explains failures to the user.
//
// It uses `askLogin` from login.js, which comes later in the joined script, because any call can require the user to log in.

/** A call was refused, and the message says why. */
class Refused extends Error {}

/**
 * A parser turns the body of a response into a reply.
 * @typedef {(response: Response) => Promise<unknown>} Parser
 */

const STRANGE_HOME =
  "The server at this page's address has restarted or was replaced, and the dashboard cannot confirm that it belongs to the same cluster. Reload the page to use that server.";

let token = "";
let needsLogin = false;
/** This member answered the last call. */
let answering = "";

/** @returns {Record<string, string>} */
const authorization = () => (token ? { Authorization: token } : {});

/** @param {unknown} error */
const isLoginRefusal = error =>
  /user name is empty|invalid auth token|revision of auth store is old/.test(messageOf(error));

/** @param {unknown} error */
const isDenied = error => /permission denied/.test(messageOf(error));

/**
 * Sends a request to the gateway. The caller checks the address first.
 * @param {string} base
 * @param {string} path
 * @param {object} body
 * @param {AbortSignal} signal
 */
function post(base, path, body, signal) {
  const headers = { "Content-Type": "application/json", ...authorization() };
  // The query tells the member that this client knows that its certificate names no user here.
  return request(`${base}${path}?dashboard`, { method: "POST", headers, body: JSON.stringify(body), signal });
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
    ? request(`${base}${path}`, { headers: authorization() })
    : post(base, path, body, AbortSignal.timeout(CALL_LIMIT_MS)));
  const answer = /** @type {Calls[Path]["reply"] & ErrorReply} */ (await parse(response));
  if (!response.ok) throw new Refused(answer.message || response.statusText);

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
    throw new Refused(
      `The request was not sent. ${error instanceof Stranger ? STRANGE_HOME : "The member at this page's address is not responding. Open the dashboard of another member."}`,
    );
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
  let failure;
  for (const base of bases()) {
    try {
      await check(base);
      const answer = await ask(base, path, body, parse);
      failing.delete(base);
      answering = answer.header?.member_id || answering;
      return answer;
    } catch (error) {
      // A member that restarted may not know the token, while the others do.
      if (error instanceof Refused && !(token && isLoginRefusal(error))) {
        if (isLoginRefusal(error)) askLogin();
        throw error;
      }
      failing.add(base);
      failure = error;
    }
  }

  if (failure instanceof Refused) askLogin();
  throw failure;
}

/**
 * Returns the text that tells the user why a call failed.
 * @param {unknown} error
 */
function reason(error) {
  if (isDenied(error)) return "Permission denied. Your roles do not grant the required permission.";
  if (error instanceof Stranger) return "The dashboard cannot confirm that the responding server belongs to this cluster.";
  if (isTimeout(error)) return "The request timed out.";
  return error instanceof Refused ? error.message.replace(/^etcdserver: /, "") : "No member is responding.";
}
