// The lists of events and of messages.

import { each, html, moveByArrows, say, set } from "./dom.js";
import { firstAfter } from "./run.js";
import { messageFields, messageName, name, seconds } from "./words.js";

const LINES_BEFORE = 100; // story lines that are shown before the moment, and after it
const LINES_AFTER = 30;
const MESSAGES = 40;
const ONLY_TOUCH = matchMedia("(hover: none)");

/** The story: the run's events as sentences. `select` receives the position of the event that the reader picks. */
export class Story {
  constructor(parent, select) {
    this.list = html("ol", { class: "story" });
    this.empty = html("p", { class: "quiet" }, "Nothing has happened yet.");
    parent.append(this.empty, this.list);
    moveByArrows(this.list);
    this.parent = parent;
    this.select = select;
  }

  draw(run, time, view) {
    const now = firstAfter(run.stories, time);
    const first = Math.max(0, now - LINES_BEFORE);
    const end = Math.min(now + LINES_AFTER, firstAfter(run.stories, view.horizon));
    const shown = [run, now, end, view.event, view.parts];
    if (this.shown?.every((each, place) => each === shown[place])) return;
    this.shown = shown;
    const lines = run.stories.slice(first, end).filter(([, kind]) => kind === "story" || view.parts.has("rules"));
    const selected = lines.indexOf(run.events[view.event]);
    const focus = selected >= 0 && !view.playing ? selected : Math.max(0, firstAfter(lines, time) - 1);
    set(this.empty, "hidden", lines.length > 0);
    each(this.list, lines, newLine, (item, event, place) => {
      const button = item.firstElementChild;
      const [when, text, where] = button.children;
      const [time_, kind, subject, detail, section] = event;
      const broken = kind === "broken";
      say(when, seconds(time_));
      say(text, broken ? `Violated: ${subject}. ${detail}` : detail);
      say(where, section ? `§ ${section}` : "");
      set(item, "class", [broken && "broken", time_ > time && "future"].filter(Boolean).join(" ") || null);
      const current = place === focus;
      set(button, "aria-current", current && now ? "step" : null);
      set(button, "tabindex", current ? 0 : -1);
      button.onclick = () => this.select(run.positions.get(event));
    });
    this.list.style.paddingBottom = "";
    // Keep the current line in view, but do not move a line that is visible already.
    const line = this.list.children[focus];
    const top = line?.offsetTop - this.parent.scrollTop;
    if (top < 0 || top + line?.offsetHeight > this.parent.clientHeight) this.parent.scrollTop = line.offsetTop - this.parent.clientHeight / 2;
    this.alignTop();
  }

  /** Scroll on to the next whole line, and pad the end of the list if that takes more space. */
  alignTop() {
    const { parent, list } = this;
    const top = [...list.children].find((line) => line.offsetTop >= parent.scrollTop - 1)?.offsetTop;
    if (!parent.scrollTop || !top) return;
    const last = list.lastElementChild;
    list.style.paddingBottom = `${Math.max(0, top + parent.clientHeight - last.offsetTop - last.offsetHeight)}px`;
    parent.scrollTop = top;
  }
}

function newLine() {
  return html("li", {}, html("button", { type: "button" }, html("time"), html("span"), html("small")));
}

/** The latest messages, newest first. A message in flight can be dropped. `hold` pauses the run. */
export class Messages {
  constructor(parent, { drop, hold }) {
    // Each new message moves the others down, so the run pauses when the reader reaches for a button.
    this.rows = html("tbody", {
      onpointermove: ({ target, pointerType }) => pointerType !== "touch" && target.matches("button") && hold(),
      onfocusin: ({ target }) => target.matches(":focus-visible") && hold(),
    });
    const heads = ["sent", "message", "contents", "arrives", ""].map((text) =>
      text ? html("th", { scope: "col" }, text) : html("td"),
    );
    parent.append(
      html("table", { class: "messages" },
        html("caption", { class: "unseen" }, "The latest messages"), html("thead", {}, html("tr", {}, ...heads)), this.rows),
    );
    Object.assign(this, { drop, hold });
  }

  draw(run, state, time, { canChange, playing }) {
    const pausesFirst = playing && ONLY_TOUCH.matches; // a finger gives no sign before it taps
    const end = firstAfter(run.sends, time);
    const latest = run.sends.slice(Math.max(0, end - MESSAGES), end).reverse();
    each(this.rows, latest, newRow, (row, [sent, , id, from, to, arrival, type, fields]) => {
      const [when, what, contents, arrives, act] = row.children;
      const loss = run.lost.get(id);
      const lost = loss && loss[0] <= time ? loss : null;
      const flies = !lost && state.flying.has(id);
      say(when, seconds(sent));
      say(what, messageName({ from, to, type, fields }));
      say(contents, `${type}: ${messageFields(fields)}`);
      say(arrives, lost ? `lost: ${lost[3]}` : flies ? `in ${seconds(arrival - time)}` : seconds(arrival));
      set(row, "class", lost ? "lost" : flies ? "flies" : null);
      const button = act.firstElementChild;
      set(button, "hidden", !flies || !canChange);
      say(button, pausesFirst ? "pause" : "drop");
      set(button, "aria-label", `${pausesFirst ? "pause to drop" : "drop"} the message from ${name(from)} to ${name(to)}`);
      set(button, "data-aim", pausesFirst ? "pause" : `drop ${id}`);
      button.onclick = () => (pausesFirst ? this.hold() : this.drop(id));
    });
  }
}

function newRow() {
  const cells = [0, 1, 2, 3].map(() => html("td"));
  return html("tr", {}, ...cells, html("td", {}, html("button", { type: "button" })));
}
