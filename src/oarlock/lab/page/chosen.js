// The selected member, message or entry: its description, and the available actions.

import { each, html, say, set } from "./dom.js";
import { belongs, leaderOf, linkOf } from "./run.js";
import { Variables } from "./variables.js";
import { entrySentences, memberSentences, messageFields, messageName, name, seconds, standingOf } from "./words.js";

// For each state of a link: its label, what its button does, and the commands for that.
const LINKS = {
  fine: ["ok", "cut it", "cut"],
  cut: ["cut", "make it slow", "heal", "slow"],
  slow: ["slow", "restore it", "heal"],
};

const WORD = /^[\w-]{1,12}$/; // a name or a value, as in lab/commands.py
const WORD_RULE = "up to 12 letters, digits, “_” or “-”";

export class Chosen {
  constructor(parent, logs, { command, notify }) {
    this.parent = parent;
    this.logs = logs;
    this.title = html("h2");
    this.text = html("p");
    this.variables = new Variables();
    this.acts = html("div", { class: "acts" });
    this.linkButtons = html("div", { class: "acts" });
    this.links = html("div", { class: "links", role: "group" }, html("span", { class: "quiet" }, "links"), this.linkButtons);
    this.put = html("input", { value: "x=1", size: 4, maxlength: 40, spellcheck: "false" });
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
    // The buttons come first, so that they stay in place while the description changes.
    parent.append(this.title, this.acts, this.form, this.links, this.text, this.variables.table, this.frozen);
    this.command = command;
    this.notify = notify;
  }

  submit(event) {
    event.preventDefault();
    this.request(event.submitter?.value);
  }

  /** Send the form's name and value to the member: `way` is "put", "read" or "local". */
  async request(way) {
    const typed = this.put.value;
    const [key, ...values] = typed.split("=").map((word) => word.trim());
    const value = values.join("=");
    if (way === "read" || way === "local") {
      if (WORD.test(key)) this.command(`read ${key} ${this.id}${way === "local" ? " local" : ""}`);
      else this.notify(`To read, type a name, such as x. It has ${WORD_RULE}.`);
      return;
    }
    if (!WORD.test(key) || !WORD.test(value)) {
      this.notify(`To write, type name=value, such as x=1. Each of the two has ${WORD_RULE}.`);
      return;
    }
    // A number advances before the engine has answered, so that quick clicks write different values.
    const next = /^\d{1,9}$/.test(value) ? `${key}=${Number(value) + 1}` : typed;
    this.put.value = next;
    const sent = await this.command(`put ${key} ${value} ${this.id}`);
    if (!sent && this.put.value === next) this.put.value = typed;
  }

  draw(state, time, view) {
    const message = state.flying.get(view.message);
    const member = state.members[view.member];
    this.id = view.member;
    const onMember = !message && Boolean(member);
    set(this.form, "hidden", !onMember || !view.canChange || !belongs(state, view.member));
    set(this.links, "hidden", !onMember || !view.canChange);
    const panel = view.variablesBelowLogs ? this.logs : this.parent;
    if (this.variables.table.parentElement !== panel) panel.append(this.variables.table);
    set(this.variables.table, "hidden", !onMember);
    set(this.acts, "hidden", !view.canChange);
    set(this.frozen, "hidden", view.canChange);
    say(this.title, message ? "Message" : member ? `${name(view.member)}, ${standingOf(view.member, state)}` : "Selection");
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
    const entry = view.entry?.id === view.member ? `${entrySentences(view.entry.index, view.entry.id, state)} ` : "";
    say(this.text, entry + memberSentences(view.member, state, time));
    set(this.text, "class", entry ? "about-entry" : null);
    this.variables.draw(view.member, state);
    this.offer(Object.values(actionsOf(view.member, state)).filter(([, , part]) => !part || view.parts.has(part)));
    const others = Object.keys(state.members).map(Number).filter((id) => id !== view.member);
    set(this.links, "aria-label", `Links of ${name(view.member)}`);
    each(this.linkButtons, others, () => html("button", { type: "button" }), (button, other) => {
      const link = `${view.member} ${other}`;
      const condition = linkOf(state, view.member, other);
      const [label, next, ...commands] = LINKS[condition];
      say(button, `${name(other)}: ${label}`);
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
export function actionsOf(id, state) {
  const member = state.members[id];
  const others = Object.keys(state.members).map(Number).filter((other) => other !== id);
  const alone = others.length > 0 && others.every((other) => linkOf(state, id, other) === "cut");
  const up = member.role !== "stopped";
  const leader = state.members[leaderOf(state)];
  const votes = leader?.voters.includes(id);
  const removable = votes ? leader.voters.length > 1 : leader?.learners.includes(id);
  return {
    stop: up ? ["stop", `crash ${id}`] : ["restart", `restart ${id}`],
    power: ["cut power", up && `power_cut ${id}`, "disks"],
    isolate: alone ? ["reconnect", `heal ${id}`] : ["cut off", `cut ${id}`],
    disk: member.slow_disk ? ["normal disk", `fast_disk ${id}`, "disks"] : ["slow disk", `slow_disk ${id}`, "disks"],
    expire: ["expire timer", member.due !== null && `time_out ${id}`],
    transfer: ["transfer leadership", up && votes && member !== leader && `transfer ${id}`, "transfer"],
    snapshot: ["snapshot", up && member.applied > member.snapshot && `snapshot ${id}`, "snapshots"],
    remove: ["remove", removable && `remove ${id}`, "membership"],
  };
}
