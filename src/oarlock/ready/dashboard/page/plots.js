// Plots of a queue's history. A line is interrupted where the dashboard had no reading.

import { html, say, set, svg } from "./dom.js";
import { clock } from "./live.js";

const WIDTH = 600;
const HEIGHT = 100;
const SPAN_MIN = 30; // seconds
const GAP = 3; // a pause of this many usual intervals interrupts a line

/** Return the path through some values, in a box of WIDTH by HEIGHT. */
function path(times, values, [first, last], top) {
  const steps = times.slice(1).map((time, place) => time - times[place]).sort((a, b) => a - b);
  const longest = Math.max(GAP * steps[steps.length >> 1], 6);
  const point = (value, place) => {
    if (value === null) return "";
    const at = `${(((times[place] - first) / (last - first)) * WIDTH).toFixed(1)} ${(HEIGHT - (value / top) * HEIGHT).toFixed(1)}`;
    const continues = place > 0 && values[place - 1] !== null && times[place] - times[place - 1] <= longest;
    return continues ? `L${at}` : `M${at}h0`;
  };
  return values.map(point).join("");
}

function spanOf(times) {
  const last = times.at(-1) ?? Date.now() / 1000;
  return [Math.min(times[0] ?? last, last - SPAN_MIN), last];
}

/** Return a round number that is at least `value`. */
function ceiling(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return [1, 2, 3, 5, 10].map((each) => each * power).find((each) => each >= value);
}

function canvas(properties, ...children) {
  return svg("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", ...properties }, ...children);
}

export function sparkline() {
  return canvas({ class: "spark", "aria-hidden": "true" }, svg("path", { class: "waiting" }));
}

export function drawSparkline(element, { time, waiting }) {
  set(element.firstChild, "d", path(time, waiting, spanOf(time), Math.max(1, ...waiting)));
}

/** One plot. `series` maps fields of the history to their labels, and `format` writes a value. */
export class Plot {
  constructor(title, series, format) {
    Object.assign(this, { title, format });
    this.series = Object.entries(series).map(([field, label]) => ({ field, label, line: svg("path", { class: field }), value: html("b") }));
    [this.top, this.from, this.to] = [html("span", { class: "top" }), html("span"), html("span")];
    const grid = svg("path", { class: "grid", d: [0, HEIGHT / 2, HEIGHT].map((y) => `M0 ${y}H${WIDTH}`).join("") });
    this.canvas = canvas({ role: "img" }, grid, ...this.series.map((each) => each.line).reverse());
    const legend = this.series.map((each) => html("li", { class: each.field }, each.value, ` ${each.label}`));
    this.element = html(
      "figure",
      { class: "plot" },
      html("figcaption", {}, html("h3", {}, title), html("ul", {}, ...legend)),
      this.top,
      this.canvas,
      html("p", { class: "axis" }, this.from, this.to),
    );
  }

  draw(history) {
    const span = spanOf(history.time);
    const top = ceiling(Math.max(0, ...this.series.flatMap((each) => history[each.field])));
    for (const { field, line, value } of this.series) {
      const latest = history[field].at(-1) ?? null;
      set(line, "d", path(history.time, history[field], span, top));
      say(value, latest === null ? "–" : this.format(latest));
    }
    say(this.top, this.format(top));
    say(this.from, clock(span[0]));
    say(this.to, clock(span[1]));
    set(this.canvas, "aria-label", `${this.title} since ${clock(span[0])}, on a scale from 0 to ${this.format(top)}`);
  }
}
