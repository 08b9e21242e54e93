// The logs: a row per member and a column per index, followed by the member's state machine.

import { colourOf, inkOn } from "./colours.js";
import { each, html, moveByArrows, say, set } from "./dom.js";
import { entryAt, lastIndex, leaderOf } from "./run.js";
import { dataText, entryName, name } from "./words.js";

// Column widths, as in the style sheet. The state machine has at least `state`, and on a wide page a sixth of the width.
const WIDTHS = { cell: 54, names: 46, state: 92, font: 13, padding: 10 };
const COMPACT_WIDTHS = { cell: 46, names: 38, state: 66, font: 11, padding: 8 };
const WIDER_MAX = 160; // what a column can gain for a long entry
const STATE_MAX = 150; // the width up to which the state machine takes room from the logs for its values
const COLUMNS_MIN = 3; // of ordinary width

export class Logs {
  constructor(parent, { chooseEntry, choose }) {
    this.heads = html("tr");
    this.rows = html("tbody");
    this.table = html(
      "table", { class: "logs" },
      html("caption", { class: "unseen" }, "The members' logs"), html("thead", {}, this.heads), this.rows,
    );
    this.older = html("button", { type: "button", "aria-label": "older entries", onclick: () => this.turn(-1) }, "‹ older");
    this.newer = html("button", { type: "button", "aria-label": "newer entries", onclick: () => this.turn(1) }, "newer ›");
    this.place = html("div", { class: "scroll" }, this.table);
    const key = (kind, part, text) => html("li", { class: kind, "data-part": part }, html("i"), text);
    parent.append(
      this.place,
      html(
        "ul", { class: "key" },
        key("", "logs", "on disk"), key("dashed", "volatile", "not yet on disk"),
        key("filled", "commit", "committed"), key("bar", "commit-index", "commit index"),
        key("matched", "progress", "match_index"), key("following", "progress", "next_index"),
      ),
      html("p", { class: "pages" }, this.older, this.newer),
    );
    moveByArrows(this.rows);
    this.parent = parent;
    this.chooseEntry = chooseEntry;
    this.choose = choose;
    this.back = 0; // columns by which the reader has paged back
    this.ruler = document.createElement("canvas").getContext("2d");
  }

  turn(direction) {
    this.back = Math.max(0, this.back - direction * Math.max(1, this.columns - 2));
    this.draw(this.state, this.view);
  }

  draw(state, view) {
    this.state = state;
    this.view = view;
    const members = Object.entries(state.members);
    const last = Math.max(0, ...members.map(([, member]) => lastIndex(member)));
    const machine = view.parts.has("state") ? ["state"] : [];
    set(this.parent, "class", view.compact ? "compact" : null);
    const width = this.place.clientWidth;
    const widths = view.compact ? COMPACT_WIDTHS : WIDTHS;
    const { fontFamily } = getComputedStyle(this.table);
    const widest = (font, textOf) => {
      this.ruler.font = `${font}px ${fontFamily}`;
      return Math.ceil(Math.max(...members.map(([, member]) => this.ruler.measureText(textOf(member)).width)));
    };
    const values = Math.min(widest(`600 ${widths.font}`, machineText) + widths.padding, STATE_MAX);
    const room = width - widths.names - Math.max(widths.state, width / 6, values) * machine.length;
    const wider = (index) => {
      const needed = widest(widths.font, (member) => labelOf(entryAt(member, index), view.parts));
      return Math.max(0, Math.min(WIDER_MAX, needed + widths.padding - widths.cell));
    };
    // The last column is one beyond the logs, for next_index.
    const page = (back) => fitting(last + 1 - back, Math.max(room, COLUMNS_MIN * widths.cell), (index) => widths.cell + wider(index));
    if (view.marks !== this.marks) {
      // Page back as far as is needed to show the indexes that a lesson points at.
      this.marks = view.marks;
      const marked = Math.min(...view.marks.map(Number).filter(Boolean));
      this.back = 0;
      while (page(this.back)[0] > marked) this.back++;
    }
    this.back = Math.min(this.back, last);
    while (this.back > 0 && page(this.back - 1)[0] === 1) this.back--;
    const indexes = page(this.back);
    const first = indexes[0];
    const extra = new Map(indexes.map((index) => [index, `${wider(index)}px`]));
    this.columns = indexes.length;
    const columns = ["name", ...indexes, ...machine];
    if (this.layout !== `${this.columns} ${machine}`) for (const part of [this.heads, this.rows]) part.replaceChildren();
    this.layout = `${this.columns} ${machine}`;
    set(this.older, "hidden", first === 1);
    set(this.newer, "hidden", this.back === 0);
    each(this.heads, columns, () => html("th", { scope: "col" }), (cell, column) => {
      say(cell, { name: "index", state: "state machine" }[column] ?? String(column));
      cell.style.setProperty("--wider", extra.get(column) ?? "0px");
      set(cell, "class", column === "state" ? "machine" : view.marks.includes(String(column)) ? "marked" : null);
    });
    const peers = (view.parts.has("progress") && state.members[leaderOf(state)]?.peers) || [];
    each(this.rows, members, () => html("tr"), (row, [key, member]) => {
      const id = Number(key);
      set(row, "class", member.role === "stopped" ? "stopped" : null);
      each(row, columns, newCell, (cell, column) => {
        const button = cell.firstElementChild;
        cell.style.setProperty("--wider", extra.get(column) ?? "0px");
        set(button, "tabindex", column === "name" && id === view.member ? 0 : -1);
        set(button, "data-aim", `${id} ${column}`);
        button.onclick = () => (typeof column === "number" ? this.chooseEntry(id, column) : this.choose(id));
        if (column === "name") say(button, `${name(id)}${member.role === "leader" ? "★" : ""}`);
        else if (column === "state") drawMachine(cell, button, member);
        else drawEntry(cell, button, id, member, column, peers, view);
      });
    });
  }
}

/** Return the indexes up to `end` whose columns fit into the room, and later ones if the log's start leaves room. */
function fitting(end, room, widthOf) {
  const indexes = [end];
  let left = room - widthOf(end);
  // Two columns are shown in any case, because the last one may be empty.
  while (indexes[0] > 1 && (widthOf(indexes[0] - 1) <= left || indexes.length < 2)) {
    indexes.unshift(indexes[0] - 1);
    left -= widthOf(indexes[0]);
  }
  while (indexes[0] === 1 && widthOf(indexes.at(-1) + 1) <= left) {
    indexes.push(indexes.at(-1) + 1);
    left -= widthOf(indexes.at(-1));
  }
  return indexes;
}

function labelOf(entry, parts) {
  if (!entry || !parts.has("contents")) return "";
  const [, kind, text] = entry;
  return kind === "configuration" ? "voters" : text;
}

/** Give an element the colours of an entry from this term. */
export function paint(element, term) {
  set(element, "class", "entry");
  set(element, "data-term", term);
  element.style.setProperty("--term", colourOf(term));
  element.style.setProperty("--ink-on", inkOn(term));
}

function newCell(place) {
  const button = html("button", { type: "button" });
  return place ? html("td", {}, button, html("small")) : html("th", { scope: "row" }, button);
}

function machineText(member) {
  return dataText(member).replaceAll(",", "") || "empty";
}

function drawMachine(cell, button, member) {
  set(cell, "class", "machine");
  say(button, machineText(member));
  set(button, "title", dataText(member) || null);
  set(button, "data-applied", member.applied);
}

function drawEntry(cell, button, id, member, index, peers, view) {
  const entry = entryAt(member, index);
  const covered = index <= member.base;
  const { parts } = view;
  const committed = index <= member.commit && parts.has("commit");
  const durable = index <= member.stored || !parts.has("volatile");
  const [, match, next] = peers.find(([other]) => other === id) ?? []; // the leader's view of this member
  const chosen = view.entry?.index === index && view.entry.id === id;
  set(button, "disabled", !entry);
  set(button, "aria-pressed", entry ? String(chosen) : null);
  set(cell, "class", [
    committed && "committed",
    parts.has("commit-index") && index === member.commit && "commit",
    entry && !durable && "volatile",
    match === index && "match",
    next === index && "next",
  ].filter(Boolean).join(" ") || null);
  say(cell.lastElementChild, match === index ? "match_index" : next === index ? "next_index" : "");
  if (entry) {
    const [term] = entry;
    const label = parts.has("contents") ? entryName(index, entry) : `entry ${index}`;
    say(button, labelOf(entry, parts));
    set(button, "aria-label", `${label} on ${name(id)}${committed ? ", committed" : ""}${durable ? "" : ", not yet on disk"}`);
    set(button, "title", label);
    paint(button, term);
  } else {
    say(button, covered ? "▤" : "");
    const snapshot = covered && index === member.snapshot;
    const fate = snapshot ? "the last one in the snapshot" : "compacted";
    set(button, "aria-label", covered ? `entry ${index} is ${fate} on ${name(id)}` : `${name(id)} has no entry ${index}`);
    set(button, "class", snapshot ? "snapshot" : null);
    for (const attribute of ["data-term", "title"]) set(button, attribute, null);
  }
}
