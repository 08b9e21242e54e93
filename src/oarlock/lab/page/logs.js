// The logs: a row per member and a column per index, followed by the member's state machine.

import { colourOf, inkOn } from "./colours.js";
import { each, html, moveByArrows, say, set } from "./dom.js";
import { entryAt, lastIndex, leaderOf } from "./run.js";
import { dataText, entryName, name } from "./words.js";

// Column widths, as in the style sheet. The state machine has at least `state`, and on a wide page a sixth of the width.
const WIDTHS = { cell: 54, names: 46, state: 92 };
const COMPACT_WIDTHS = { cell: 46, names: 38, state: 66 };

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
    const room = width - widths.names - Math.max(widths.state, width / 6) * machine.length;
    this.columns = Math.max(3, Math.floor(room / widths.cell));
    if (view.marks !== this.marks) {
      // Page back as far as is needed to show the indexes that a lesson points at.
      this.marks = view.marks;
      this.back = Math.max(0, last + 2 - this.columns - Math.min(...view.marks.map(Number).filter(Boolean)));
    }
    this.back = Math.min(this.back, Math.max(0, last + 1 - this.columns));
    const end = last + 1 - this.back; // one column beyond the logs, for next_index
    const first = Math.max(1, end - this.columns + 1);
    const indexes = Array.from({ length: this.columns }, (_, place) => first + place);
    const columns = ["name", ...indexes, ...machine];
    if (this.layout !== `${this.columns} ${machine}`) for (const part of [this.heads, this.rows]) part.replaceChildren();
    this.layout = `${this.columns} ${machine}`;
    set(this.older, "hidden", first === 1);
    set(this.newer, "hidden", this.back === 0);
    each(this.heads, columns, () => html("th", { scope: "col" }), (cell, column) => {
      say(cell, { name: "index", state: "state machine" }[column] ?? String(column));
      set(cell, "class", column === "state" ? "machine" : view.marks.includes(String(column)) ? "marked" : null);
    });
    const peers = (view.parts.has("progress") && state.members[leaderOf(state)]?.peers) || [];
    each(this.rows, members, () => html("tr"), (row, [key, member]) => {
      const id = Number(key);
      set(row, "class", member.role === "stopped" ? "stopped" : null);
      each(row, columns, newCell, (cell, column) => {
        const button = cell.firstElementChild;
        set(button, "tabindex", column === "name" && id === view.member ? 0 : -1);
        button.onclick = () => (typeof column === "number" ? this.chooseEntry(id, column) : this.choose(id));
        if (column === "name") say(button, `${name(id)}${member.role === "leader" ? "★" : ""}`);
        else if (column === "state") drawMachine(cell, button, member);
        else drawEntry(cell, button, id, member, column, peers, view);
      });
    });
  }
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

function drawMachine(cell, button, member) {
  set(cell, "class", "machine");
  say(button, dataText(member).replaceAll(",", "") || "empty");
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
    const [term, kind, text] = entry;
    const label = parts.has("contents") ? entryName(index, entry) : `entry ${index}`;
    say(button, !parts.has("contents") ? "" : kind === "configuration" ? "voters" : text);
    set(button, "aria-label", `${label} on ${name(id)}${committed ? ", committed" : ""}${durable ? "" : ", not yet on disk"}`);
    set(button, "title", label);
    paint(button, term);
  } else {
    say(button, covered ? "▤" : "");
    set(button, "aria-label", covered ? `entry ${index} is compacted on ${name(id)}` : `${name(id)} has no entry ${index}`);
    for (const attribute of ["class", "data-term", "title"]) set(button, attribute, null);
  }
}
