// Asks before an action that destroys something, sends it, and shows its outcome.

import { html, say, set } from "./dom.js";
import { ask, button, holdStill } from "./parts.js";

const SHOWN = 8000; // milliseconds for which a success stays on the page

export class Actions {
  /** `redraw` returns a promise that is fulfilled once the page shows the current state. */
  constructor(redraw) {
    this.redraw = redraw;
    this.pending = new Set();
    this.question = html("h2", { id: "question" });
    this.details = html("p");
    this.agree = button("", () => this.dialog.close("yes"), "broken");
    const cancel = html("button", { type: "button", autofocus: true, onclick: () => this.dialog.close() }, "Cancel");
    this.dialog = html("dialog", { "aria-labelledby": "question" }, this.question, this.details, cancel, this.agree);
    this.outcome = html("p", { id: "outcome", role: "status", onclick: () => this.tell("") });
  }

  /** Send an action once the operator has agreed to a question. */
  confirm(action, verb, question, details) {
    if (this.dialog.open) return; // A question must not change while the operator reads it.
    say(this.question, question);
    say(this.details, details);
    say(this.agree, verb);
    this.dialog.returnValue = "";
    this.dialog.onclose = () => this.dialog.returnValue === "yes" && this.send(action);
    this.dialog.showModal();
  }

  /** Send an action. Until the page shows its effect, the same button does nothing more. */
  async send(action) {
    const body = JSON.stringify(action);
    if (this.pending.has(body)) return;
    this.pending.add(body);
    holdStill();
    this.tell("Waiting for the cluster…");
    const request = { method: "POST", headers: { "content-type": "application/json" }, body };
    const { done, problem } = await ask("act", {}, request).catch((error) => ({ problem: `the outcome is unknown: ${error.message}` }));
    this.tell(done ?? `Failed: ${problem}`, !done);
    if (done) this.timer = setTimeout(() => this.tell(""), SHOWN);
    await this.redraw();
    this.pending.delete(body);
  }

  tell(text, hasFailed = false) {
    clearTimeout(this.timer);
    say(this.outcome, text);
    set(this.outcome, "class", hasFailed && "critical");
  }
}
