// What the sections of the dashboard share: formats, tables, and requests to the program.

import { html, say, set } from "./dom.js";
import { steadily } from "./steady.js";

const TIMEOUT = 30000; // milliseconds

export function number(value) {
  return value.toLocaleString("en-US");
}

export function counted(count, noun) {
  return `${number(count)} ${noun}${count === 1 ? "" : "s"}`;
}

export function rate(value) {
  if (value === null || value === undefined) return "–";
  return number(value < 100 ? Number(value.toPrecision(2)) : Math.round(value));
}

export function duration(seconds) {
  for (const [unit, length] of [["days", 86400], ["h", 3600], ["min", 60]]) {
    if (seconds >= 2 * length) return `${number(Math.round(seconds / length))} ${unit}`;
  }
  return `${Math.round(seconds)} s`;
}

export function size(bytes) {
  for (const [unit, length] of [["GiB", 2 ** 30], ["MiB", 2 ** 20], ["KiB", 2 ** 10]]) {
    if (bytes >= length) return `${number(Number((bytes / length).toFixed(1)))} ${unit}`;
  }
  return counted(bytes, "byte");
}

/** Like `each`, but a child stays with its item. So a button never passes to another item between a press and its release. */
export function keyed(parent, items, keyOf, make, update) {
  const keys = new Set(items.map(keyOf));
  for (const child of [...parent.children]) if (!keys.has(child.key)) child.remove();
  const known = new Map([...parent.children].map((child) => [child.key, child]));
  items.forEach((item, place) => {
    const child = known.get(keyOf(item)) ?? Object.assign(make(item), { key: keyOf(item) });
    if (parent.children[place] !== child) parent.insertBefore(child, parent.children[place] ?? null);
    child.item = item;
    update(child, item);
  });
}

/** A table with a note below it. A heading that begins with # belongs to a column of numbers. */
export class Table {
  constructor(...headings) {
    this.columns = headings.map((each) => ({ name: each.replace("#", ""), class: each.startsWith("#") && "number" }));
    const head = html("tr", {}, ...this.columns.map((each) => html("th", { scope: "col", class: each.class }, each.name)));
    this.body = html("tbody");
    this.frame = html("div", { class: "wide-table", tabindex: 0, hidden: true }, html("table", {}, html("thead", {}, head), this.body));
    this.note = html("p", { class: "note" });
    this.parts = [this.frame, this.note];
  }

  /** Create a row, with these children in its cells. */
  row(...contents) {
    const cell = (column, place) =>
      html(place ? "td" : "th", place ? { class: column.class, "data-name": column.name } : { scope: "row" }, contents[place] ?? "");
    return html("tr", {}, ...this.columns.map(cell));
  }

  draw({ rows, count = rows.length }, empty, keyOf, make, update) {
    this.frame.hidden = rows.length === 0;
    keyed(this.body, rows, keyOf, make, update);
    const more = count > rows.length ? `${number(rows.length)} of ${number(count)} are shown. The filter finds the others.` : "";
    say(this.note, rows.length ? more : empty);
  }
}

/** Create a button that changes the cluster. */
export function button(label, press, kind = "act") {
  return html("button", { type: "button", class: kind, onclick: press }, label);
}

/** Show how much of a limit is used. */
export function fill(meter, used, limit, label) {
  meter.hidden = limit === null;
  if (limit === null) return;
  const attributes = { max: 1, low: 0.8, high: 0.97, optimum: 0, value: limit ? used / limit : 1, "aria-label": label };
  for (const [name, value] of Object.entries(attributes)) set(meter, name, value);
}

export async function ask(path, parameters = {}, options = {}) {
  const answer = await fetch(`${path}?${new URLSearchParams(parameters)}`, { signal: AbortSignal.timeout(TIMEOUT), ...options });
  if (!answer.ok) throw new Error(await answer.text());
  return answer.json();
}

/** Repeats a request while the page is visible. Only the answer to the latest one is drawn. */
export class Poll {
  constructor(period, request, draw) {
    Object.assign(this, { period, request, draw, turn: 0 });
    document.addEventListener("visibilitychange", () => this.now());
  }

  async now() {
    clearTimeout(this.timer);
    const turn = ++this.turn;
    const answer = await Promise.resolve(this.request()).catch(() => ({ problem: "this page has lost its connection" }));
    if (turn !== this.turn) return;
    if (!document.hidden) this.timer = setTimeout(() => this.now(), this.period);
    if (answer) steadily(() => this.draw(answer));
  }
}
