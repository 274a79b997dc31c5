// This file draws the charts on the Cluster page from the samples of the members' metrics.

/** @typedef {keyof Measurements} Column */

/** @type {{ name: Column, title: string, second?: Column, kind: Quantity }[]} */
const CHARTS = [
  { name: "requests", title: "Requests per second (red: failed)", second: "failed", kind: "rate" },
  { name: "latency", title: "Request latency, p99", kind: "seconds" },
  { name: "sync", title: "WAL fsync latency, p99", kind: "seconds" },
  { name: "bytes", title: "Data in use", kind: "bytes" },
];

// A chart's height and margins are in pixels.
const HEIGHT = 150;
const LEFT = 52;
const BOTTOM = 18;
const TOP = 8;
const RIGHT = 6;

/**
 * The pointer is at this position of the time axis, from 0 to 1.
 * @type {number | undefined}
 */
let pointed;

/** Shows the choice of a member, and returns the members whose samples the charts show. */
function chooseMembers() {
  const all = sortedMembers();
  const one = all.find(({ member }) => hex(member.ID) === place.member);
  /** @type {(text: string, member: string, isCurrent: boolean) => HTMLElement} */
  const link = (text, member, isCurrent) => element("a", { href: linkTo({ member }), ...current(isCurrent) }, text);

  const links = all.map(seen => link(nameOf(seen.member.ID), hex(seen.member.ID), seen === one));
  renew($("charted"), [link("All", "", !one), ...links]);
  $("charted").hidden = all.length < 2;
  say("activity-title", `Activity of ${one ? nameOf(one.member.ID) : "all members"}`);
  return one ? [one] : all;
}

/**
 * Returns one value for each step of time: the sum over the members for a rate, and otherwise their maximum.
 * @param {Seen[]} charted
 * @param {Column} column
 * @param {boolean} isRate
 * @param {number} start
 * @param {number} step
 * @param {number} steps
 */
function merged(charted, column, isRate, start, step, steps) {
  /** @type {(number | undefined)[]} */
  const all = Array(steps).fill(undefined);

  for (const { samples } of charted) {
    /** @type {number[]} */
    const sums = Array(steps).fill(0);
    /** @type {number[]} */
    const covered = Array(steps).fill(0);
    for (const sample of samples) {
      if (sample[column] === undefined) continue;
      for (
        let at = Math.max(0, Math.floor((sample.from - start) / step));
        at < steps && start + at * step < sample.to;
        at++
      ) {
        const overlap = Math.min(sample.to, start + (at + 1) * step) - Math.max(sample.from, start + at * step);
        // A peak belongs to the step that has most of its time, so that it does not look wider than it was.
        if (overlap <= 0 || (!isRate && overlap * 2 < Math.min(step, sample.to - sample.from))) continue;
        sums[at] = isRate ? sums[at] + sample[column] * overlap : Math.max(sums[at], sample[column]);
        covered[at] += overlap;
      }
    }

    covered.forEach((seconds, at) => {
      if (seconds) all[at] = isRate ? (all[at] || 0) + sums[at] / seconds : Math.max(all[at] || 0, sums[at]);
    });
  }

  return all;
}

/**
 * Returns the distance between the marks of an axis: 1, 2 or 5 times a power of ten.
 * @param {number} top
 */
function markStep(top) {
  const power = 10 ** Math.floor(Math.log10(top / 3));
  return power * present([1, 2, 5, 10].find(factor => top / (factor * power) <= 4));
}

function drawCharts() {
  if (place.view !== "cluster" || needsLogin) return;

  const charted = chooseMembers();
  const seconds = Number(place.range) * 60;
  const step = seconds > 1000 ? 30 : 10;
  const now = Date.now() / 1000;
  const steps = seconds / step + 2;
  const start = (Math.floor(now / step) + 2 - steps) * step;
  const labelEvery = seconds / (seconds > 1000 ? 4 : seconds > 400 ? 3 : 5);

  for (const { name, title, second, kind } of CHARTS) {
    const chart = $(`${name}-chart`);
    const width = chart.clientWidth;
    const isRate = kind === "rate";
    const lines = second ? [name, second] : [name];

    // The scales turn times and values into pixels.
    /** @param {number} time */
    const x = time => LEFT + (1 - (now - time) / seconds) * (width - LEFT - RIGHT);
    const values = lines.map(line => merged(charted, line, isRate, start, step, steps));
    const top = Math.max(...values.flat().filter(value => value !== undefined), 0) || 1;
    const [factor, unit] = unitOf(kind, top);
    const mark = markStep(top / factor);
    const marks = Math.ceil(top / factor / mark);
    const ceiling = marks * mark * factor;
    /** @param {number} value */
    const y = value => HEIGHT - BOTTOM - (value / ceiling) * (HEIGHT - BOTTOM - TOP);

    // Both axes get their labels, and the value axis gets grid lines.
    const parts = [];
    for (let at = 0; at <= marks; at++) {
      const height = y(at * mark * factor);
      parts.push(drawn("line", { x1: LEFT, x2: width - RIGHT, y1: height, y2: height }));
      parts.push(
        drawn(
          "text",
          { x: LEFT - 6, y: height + 3.5, "text-anchor": "end" },
          at ? `${Number((at * mark).toPrecision(3))}${isRate ? `${unit}/s` : ` ${unit}`}` : "0",
        ),
      );
    }
    for (let time = Math.ceil((now - seconds) / labelEvery) * labelEvery; time < now; time += labelEvery) {
      if (x(time) > LEFT + 12 && x(time) < width - 16) {
        parts.push(
          drawn(
            "text",
            { x: x(time), y: HEIGHT - 4, "text-anchor": "middle" },
            clock(new Date(time * 1000)).slice(0, 5),
          ),
        );
      }
    }

    // The second line appears only if it has a value above zero.
    values.forEach((line, index) => {
      if (index && !line.some(Boolean)) return;

      let path = "";
      let drawnUntil = -9;
      line.forEach((value, at) => {
        const time = Math.min(now, start + (at + 0.5) * step);
        if (value === undefined || time < now - seconds) return;
        // Two steps without a measurement leave a gap. A single point is drawn as a line of zero length.
        path += `${at - drawnUntil > 2 ? `M${x(time).toFixed(1)} ${y(value).toFixed(1)}` : ""}L${x(time).toFixed(1)} ${y(value).toFixed(1)}`;
        drawnUntil = at;
      });
      parts.push(drawn("path", { d: path, class: index ? "second" : "first" }));
    });

    // The figure above the chart is the value under the pointer, or else the newest value.
    const time = pointed === undefined ? now : now - seconds * (1 - pointed);
    let at = Math.min(steps - 1, Math.floor((time - start) / step));
    if (pointed === undefined) at = values[0].findLastIndex((value, at) => value !== undefined && at > steps - 5);
    else parts.push(drawn("line", { x1: x(time), x2: x(time), y1: TOP, y2: HEIGHT - BOTTOM, class: "pointed" }));
    const figure = amount(kind, values[0][at]);
    const failed = values[1]?.[at] ?? 0;
    $(name).replaceChildren(
      figure,
      ...(failed >= 0.05 ? [element("small", { className: "refusal" }, ` ${amount(kind, failed)} failed`)] : []),
      ...(pointed === undefined
        ? []
        : [element("small", { className: "soft" }, ` at ${clock(new Date(time * 1000))}`)]),
    );

    chart.setAttribute("viewBox", `0 0 ${width} ${HEIGHT}`);
    chart.setAttribute(
      "aria-label",
      `${title}, last ${RANGES[place.range]}: now ${figure}, highest ${amount(kind, top)}`,
    );
    chart.replaceChildren(...parts);
  }
}

$("charts").replaceChildren(
  ...CHARTS.map(({ name, title }) =>
    element("figure", {}, element("figcaption", {}, title), element("div", { id: name, className: "figure" }, "-")),
  ),
);

for (const { name } of CHARTS) {
  const chart = drawn("svg", { id: `${name}-chart`, role: "img" });
  chart.onpointermove = event => {
    const { left, width } = chart.getBoundingClientRect();
    pointed = Math.min(1, Math.max(0, (event.clientX - left - LEFT) / (width - LEFT - RIGHT)));
    drawCharts();
  };
  chart.onpointerleave = () => {
    pointed = undefined;
    drawCharts();
  };
  $(name).after(chart);
}

new ResizeObserver(drawCharts).observe($("charts"));
