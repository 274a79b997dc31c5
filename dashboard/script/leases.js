// This file shows the leases page.

const LEASES_MAX = 50;

/** @typedef {TimeToLiveReply & { refusal?: string }} LeaseResult */

async function showLeases() {
  try {
    const { leases = [] } = await call("/v3/lease/leases", {});
    /** @type {LeaseResult[]} */
    const asked = await Promise.all(
      leases
        .slice(0, LEASES_MAX)
        .map(({ ID }) =>
          call("/v3/lease/timetolive", { ID, keys: true }).catch(error => ({ ID, refusal: reason(error) })),
        ),
    );
    if (needsLogin) return;

    $("lease-count").textContent =
      leases.length > LEASES_MAX ? `${count(leases.length)}, the first ${LEASES_MAX} shown` : count(leases.length);
    fill(
      "leases",
      asked.map(({ ID, refusal, grantedTTL, TTL, keys = [] }) => {
        const id = element("code", {}, hex(ID));
        if (refusal) return row(id, "", "", refusal);

        const links = keys.flatMap(key => [
          element("a", { className: "bytes", href: linkToKey(shown(bytesOf(key))) }, shown(bytesOf(key))),
          element("br"),
        ]);
        return row(id, [`${grantedTTL || 0} s`, "number"], [`${TTL || 0} s`, "number"], [...links, ""]);
      }),
      "no leases",
    );
  } catch (error) {
    if (!needsLogin) fill("leases", [], reason(error));
  }
}
