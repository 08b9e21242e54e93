// The links between the members in the ring. A click on a link cuts or restores it.

import { pressed, say, set, svg } from "./dom.js";
import { linkOf } from "./run.js";
import { name } from "./words.js";

const SIGNS = { cut: "✕", slow: "slow", fine: "" };
const STATES = { cut: "cut, restore it", slow: "slow, restore it", fine: "ok, cut it" };

export class Links {
  constructor(command) {
    this.command = command;
    this.links = [];
    // The areas that react to a pointer are wide enough for a finger, so they overlap. The nearest link wins.
    this.group = svg("g", {
      onclick: (event) => this.toggle(event.detail ? this.nearest(event) : this.links.find(({ whole }) => whole.contains(event.target))),
      onpointermove: (event) => this.pointAt(this.nearest(event)),
      onpointerleave: () => this.pointAt(null),
    });
  }

  /** Create a link between each pair of members. */
  place(places) {
    const ids = [...places.keys()];
    this.links = ids.flatMap((one) => ids.filter((other) => other > one).map((other) => this.newLink(one, other, places)));
    this.group.replaceChildren(...this.links.map(({ whole }) => whole));
  }

  newLink(one, other, places) {
    const [[x1, y1], [x2, y2]] = [places.get(one), places.get(other)];
    const aside = places.size > 2 && Math.abs(y1 - y2) < 1 ? 0.18 * (x1 - x2) : 0; // clear of the client's line
    const sign = svg("text", { x: (x1 + x2) / 2 + aside, y: (y1 + y2) / 2 + 6, class: "cross" });
    const link = { one, other, sign, ends: [x1, y1, x2, y2] };
    link.whole = svg(
      "g", { onkeydown: pressed(() => this.toggle(link)) },
      svg("path", { d: `M${x1},${y1} L${x2},${y2}`, class: "reach" }), svg("line", { x1, y1, x2, y2, pathLength: 100 }), sign,
    );
    return link;
  }

  draw(state, view) {
    this.active = view.canChange && view.parts.has("actions");
    set(this.group, "data-aim", JSON.stringify(state.links)); // the link on top need not be the nearest
    for (const link of this.links) {
      const { whole, sign, one, other } = link;
      link.condition = linkOf(state, one, other);
      const shown = link.condition === "slow" && !view.parts.has("slow-links") ? "fine" : link.condition;
      set(whole, "class", `link ${shown}`);
      say(sign, SIGNS[shown]);
      set(whole, "role", this.active && "button");
      set(whole, "aria-label", this.active && `link between ${name(one)} and ${name(other)}: ${STATES[shown]}`);
      // Nine members have 36 links, so the tab key stops only at those of the selected member.
      set(whole, "tabindex", this.active && (one === view.member || other === view.member ? 0 : -1));
    }
  }

  toggle({ one, other, condition }) {
    if (this.active) this.command(`${condition === "fine" ? "cut" : "heal"} ${one} ${other}`);
  }

  pointAt(target) {
    for (const link of this.links) set(link.whole, "data-pointed", this.active && link === target);
  }

  nearest({ clientX, clientY }) {
    const { x, y } = new DOMPoint(clientX, clientY).matrixTransform(this.group.getScreenCTM().inverse());
    const distances = this.links.map(({ ends: [x1, y1, x2, y2] }) => {
      const [dx, dy] = [x2 - x1, y2 - y1];
      const along = Math.max(0, Math.min(1, ((x - x1) * dx + (y - y1) * dy) / (dx * dx + dy * dy)));
      return Math.hypot(x1 + along * dx - x, y1 + along * dy - y);
    });
    return this.links[distances.indexOf(Math.min(...distances))];
  }
}
