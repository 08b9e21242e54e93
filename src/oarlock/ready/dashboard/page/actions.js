// Asks before an action that destroys something, sends it, and shows its outcome.

import { html, say, set } from "./dom.js";
import { ask, button } from "./parts.js";
import { steadily } from "./steady.js";

const SHOWN = { success: 8000, problem: 30000 }; // milliseconds for which an outcome stays on the page

export class Actions {
  /** `redraw` returns a promise that is fulfilled once the page shows the current state. */
  constructor(redraw) {
    this.redraw = redraw;
    this.pending = new Set();
    this.question = html("h2", { id: "question" });
    this.details = html("p");
    const answer = (value) => steadily(() => this.dialog.close(value));
    this.agree = button("", () => answer("yes"), "broken");
    const cancel = html("button", { type: "button", autofocus: true, onclick: () => answer("") }, "Cancel");
    this.dialog = html("dialog", { "aria-labelledby": "question" }, this.question, this.details, cancel, this.agree);
    this.outcome = html("p", { id: "outcome", role: "status" });
    const dismiss = html("button", { type: "button", onclick: () => this.tell("") }, "Dismiss");
    this.message = html("div", { id: "toast" }, this.outcome, dismiss);
    addEventListener("keydown", (event) => event.key === "Escape" && !this.dialog.open && this.tell(""));
  }

  /** Send an action once the operator has agreed to a question. */
  confirm(action, verb, question, details) {
    if (this.dialog.open) return; // A question must not change while the operator reads it.
    say(this.question, question);
    say(this.details, details);
    say(this.agree, verb);
    this.dialog.returnValue = "";
    this.dialog.onclose = () => this.dialog.returnValue === "yes" && this.send(action);
    steadily(() => this.dialog.showModal());
  }

  /** Send an action. Until the page shows its effect, the same button does nothing more. */
  async send(action) {
    const body = JSON.stringify(action);
    if (this.pending.has(body)) return;
    this.pending.add(body);
    this.tell("Waiting for the cluster…", "waiting");
    const request = { method: "POST", headers: { "content-type": "application/json" }, body };
    const { done, problem } = await ask("act", {}, request).catch((error) => ({ problem: `the outcome is unknown: ${error.message}` }));
    this.tell(done ?? `Problem: ${problem}`, done ? "success" : "problem");
    await this.redraw();
    this.pending.delete(body);
  }

  /** Show a message of a kind: "waiting", which stays until the next one, "success" or "problem". */
  tell(text, kind = "success") {
    clearTimeout(this.timer);
    if (text && kind in SHOWN) this.timer = setTimeout(() => this.tell(""), SHOWN[kind]);
    steadily(() => {
      say(this.outcome, text);
      set(this.message, "class", kind === "problem" && "critical");
    });
  }
}
