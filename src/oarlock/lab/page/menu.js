// The selected member's most common actions, beside it in the picture.

import { actionsOf } from "./chosen.js";
import { each, html, moveByArrows, say, set } from "./dom.js";
import { belongs } from "./run.js";
import { name } from "./words.js";

const COLUMNS = [1, 2, 4]; // the shapes that the menu can take
const STEP = 6; // pixels between the positions that are tried
// What a position costs per square pixel that it covers. The square of its distance from the member is added to that.
const COSTS = { ".member .body": 10, ".acts button, #pane": 5, ".member .halo": 1, ".role, .client, .link text": 0.5 };

export class Menu {
  constructor(parent, { command, write }) {
    this.parent = parent;
    this.command = command;
    this.write = write;
    this.member = null; // the member's element while the menu is open
    this.list = html("ul", { id: "menu", hidden: true });
    parent.querySelector("svg").after(this.list);
    moveByArrows(this.list);
    const closeIfOutside = ({ target }) => this.list.contains(target) || this.member?.contains(target) || this.close();
    // On a phone, most of the picture is within reach of a link. The tap that closes the menu must not cut one.
    let tapCloses = false;
    document.addEventListener("pointerdown", (event) => {
      tapCloses = Boolean(this.member) && event.pointerType === "touch";
      closeIfOutside(event);
    });
    const spareLinks = (event) => {
      if (tapCloses && event.target.closest(".link")) event.stopPropagation();
      tapCloses = false;
    };
    parent.addEventListener("click", spareLinks, { capture: true });
    document.addEventListener("focusin", closeIfOutside);
    document.addEventListener("keydown", ({ key }) => key === "Escape" && this.close());
    new ResizeObserver(() => this.member && this.place()).observe(parent);
  }

  /** Open the menu beside a member's element, or close it if it is open there. The next `draw` shows it. */
  toggle(id, member) {
    const opens = member !== this.member;
    this.close();
    if (!opens) return;
    Object.assign(this, { id, member, placed: false });
    set(member, "aria-expanded", "true");
  }

  close() {
    if (this.list.contains(document.activeElement)) this.member?.focus({ preventScroll: true });
    this.member?.removeAttribute("aria-expanded");
    this.member = null;
    set(this.list, "hidden", true);
  }

  focus() {
    if (this.member) this.list.querySelector("button").focus({ preventScroll: true });
  }

  draw(state, view) {
    if (!this.member) return;
    if (!this.member.isConnected || view.member !== this.id || !view.canChange || !view.parts.has("actions")) return this.close();
    const { stop, isolate, expire } = actionsOf(this.id, state);
    const commands = [stop, isolate, expire].map(([label, command]) => [label, command && (() => this.command(command))]);
    const newItem = () => html("li", {}, html("button", { type: "button" }));
    each(this.list, [...commands, ["write", belongs(state, this.id) && this.write]], newItem, ({ firstChild: button }, [label, act]) => {
      say(button, label);
      set(button, "aria-label", `${name(this.id)}: ${label}`);
      set(button, "disabled", !act);
      button.onclick = () => {
        this.close();
        act();
      };
    });
    set(this.list, "aria-label", `Actions of ${name(this.id)}`);
    set(this.list, "hidden", false);
    if (!this.placed) this.place();
  }

  /** Move the menu to the position in the panel that is nearest to its member and hides the least. */
  place() {
    this.placed = true;
    const panel = this.parent.getBoundingClientRect();
    const member = this.member.querySelector(".halo").getBoundingClientRect();
    const obstacles = Object.entries(COSTS).flatMap(([selector, weight]) =>
      [...this.parent.querySelectorAll(selector)].map((element) => [element.getBoundingClientRect(), weight]),
    );
    let best = { cost: Infinity };
    for (const columns of COLUMNS) {
      this.list.style.setProperty("--columns", columns);
      for (const box of positions(panel, this.list.offsetWidth, this.list.offsetHeight)) {
        const covered = obstacles.reduce((sum, [obstacle, weight]) => sum + weight * overlap(box, obstacle), 0);
        const cost = covered + separation(box, member) ** 2;
        if (cost < best.cost) best = { cost, columns, box };
      }
    }
    if (!best.box) return;
    this.list.style.setProperty("--columns", best.columns);
    this.list.style.translate = `${Math.round(best.box.left - panel.left)}px ${Math.round(best.box.top - panel.top)}px`;
  }
}

function* positions(panel, width, height) {
  for (let left = panel.left + 2; left + width < panel.right - 2; left += STEP) {
    for (let top = panel.top + 2; top + height < panel.bottom - 2; top += STEP) {
      yield { left, top, right: left + width, bottom: top + height };
    }
  }
}

function overlap(one, other) {
  const width = Math.min(one.right, other.right) - Math.max(one.left, other.left);
  const height = Math.min(one.bottom, other.bottom) - Math.max(one.top, other.top);
  return Math.max(0, width) * Math.max(0, height);
}

/** Return how far a box is from a member: mostly its edge, which gains nothing by overlapping, and a little its centre. */
function separation(box, member) {
  const [x, y] = [(member.left + member.right) / 2, (member.top + member.bottom) / 2];
  const toEdge = Math.hypot(Math.max(0, box.left - x, x - box.right), Math.max(0, box.top - y, y - box.bottom));
  return Math.max(toEdge, member.width / 2) + Math.hypot((box.left + box.right) / 2 - x, (box.top + box.bottom) / 2 - y) / 4;
}
