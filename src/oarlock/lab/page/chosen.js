// The selected member, message or entry: its description, and the available actions.

import { each, html, say, set } from "./dom.js";
import { leaderOf, linkOf } from "./run.js";
import { Variables } from "./variables.js";
import { entrySentences, memberSentences, messageFields, messageName, name, seconds } from "./words.js";

// For each state of a link: its label, what its button does, and the commands for that.
const LINKS = {
  fine: ["ok", "cut it", "cut"],
  cut: ["cut", "make it slow", "heal", "slow"],
  slow: ["slow", "restore it", "heal"],
};

export class Chosen {
  constructor(parent, { command }) {
    this.text = html("p");
    this.variables = new Variables();
    this.acts = html("div", { class: "acts" });
    this.links = html("div", { class: "acts links", role: "group", "aria-label": "Links" });
    this.put = html("input", { value: "x=1", size: 8, maxlength: 40, spellcheck: "false" });
    this.form = html(
      "form", { class: "acts", onsubmit: (event) => this.submit(event) },
      html("label", { class: "quiet" }, "name=value ", this.put),
      html("button", { type: "submit", value: "put" }, "write"),
      html("button", { type: "submit", value: "read" }, "read"),
      html("button", { type: "submit", value: "local", title: "Read without contacting a majority", "data-part": "reads" }, "local read"),
    );
    this.frozen = html(
      "p", { class: "quiet recording" }, "This is a recording. To change a run, start ", html("code", {}, "oarlock lab"), ".",
    );
    parent.append(this.text, this.acts, html("div", { class: "acts apart" }, this.form, this.links), this.variables.table, this.frozen);
    this.command = command;
  }

  submit(event) {
    event.preventDefault();
    const [key, ...rest] = this.put.value.split("=").map((word) => word.trim() || '""'); // the engine rejects it
    const value = rest.join("=") || '""';
    const way = event.submitter?.value;
    if (way === "read" || way === "local") {
      this.command(`read ${key} ${this.id}${way === "local" ? " local" : ""}`);
      return;
    }
    this.command(`put ${key} ${value} ${this.id}`);
    if (/^\d{1,9}$/.test(value)) this.put.value = `${key}=${Number(value) + 1}`;
  }

  draw(state, time, view) {
    const message = state.flying.get(view.message);
    const member = state.members[view.member];
    this.id = view.member;
    const onMember = !message && Boolean(member);
    for (const part of [this.form, this.links]) set(part, "hidden", !onMember || !view.canChange);
    set(this.variables.table, "hidden", !onMember);
    set(this.acts, "hidden", !view.canChange);
    set(this.frozen, "hidden", view.canChange);
    if (message) {
      const fate = message.lost ? `It was lost: ${message.lost.why}.` : `It arrives in ${seconds(message.arrival - time)}.`;
      say(this.text, `Message from ${messageName(message)}. ${fate} ${message.type}: ${messageFields(message.fields)}.`);
      this.offer(message.lost ? [] : [["drop it", `drop ${message.id}`]]);
      return;
    }
    if (!member) {
      say(this.text, "Select a member, a message or an entry.");
      this.offer([]);
      return;
    }
    const entry = view.entry?.id === view.member ? ` ${entrySentences(view.entry.index, view.entry.id, state)}` : "";
    say(this.text, memberSentences(view.member, state, time) + entry);
    this.variables.draw(view.member, member);
    this.offer(actions(view.member, state).filter(([, , part]) => !part || view.parts.has(part)));
    const others = Object.keys(state.members).map(Number).filter((id) => id !== view.member);
    each(this.links, others, () => html("button", { type: "button" }), (button, other) => {
      const link = `${view.member} ${other}`;
      const condition = linkOf(state, view.member, other);
      const [label, next, ...commands] = LINKS[condition];
      say(button, `link to ${name(other)}: ${label}`);
      set(button, "class", condition === "fine" ? null : "broken");
      set(button, "aria-label", `link to ${name(other)}: ${label}, ${next}`);
      button.onclick = () => this.command(...commands.map((command) => `${command} ${link}`));
    });
  }

  offer(acts) {
    each(this.acts, acts, () => html("button", { type: "button" }), (button, [label, command]) => {
      say(button, label);
      set(button, "disabled", !command);
      button.onclick = () => this.command(command);
    });
  }
}

/** Return a member's actions: the label, the command if the action is possible now, and the part that reveals it. */
function actions(id, state) {
  const member = state.members[id];
  const others = Object.keys(state.members).map(Number).filter((other) => other !== id);
  const alone = others.length > 0 && others.every((other) => linkOf(state, id, other) === "cut");
  const up = member.role !== "stopped";
  const follows = up && member.role !== "leader";
  return [
    up ? ["stop", `crash ${id}`] : ["restart", `restart ${id}`],
    ["cut power", up && `power_cut ${id}`, "disks"],
    alone ? ["reconnect", `heal ${id}`] : ["cut off", `cut ${id}`],
    member.slow_disk ? ["normal disk", `fast_disk ${id}`, "disks"] : ["slow disk", `slow_disk ${id}`, "disks"],
    ["expire timer", follows && `time_out ${id}`],
    ["transfer leadership", follows && leaderOf(state) && `transfer ${id}`, "transfer"],
    ["snapshot", up && `snapshot ${id}`, "snapshots"],
    ["remove", leaderOf(state) && `remove ${id}`, "membership"],
  ];
}
