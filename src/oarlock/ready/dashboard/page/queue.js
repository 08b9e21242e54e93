// The section of one queue: why it is stuck, its plots, and its jobs.

import { each, html, say, set } from "./dom.js";
import { Poll, ask, button, counted, duration, keyed, number, rate } from "./parts.js";
import { Plot } from "./plots.js";
import { reveal, steadily } from "./steady.js";

const PERIOD = 2000;
const STATES = ["waiting", "delayed", "running", "dead"];
const FIRST_JOBS = 10;
const JOBS_MAX = 500;

export class QueueSection {
  constructor(actions) {
    this.actions = actions;
    this.title = html("h2", { tabindex: -1 });
    this.workers = html("span", { class: "note" });
    this.reasons = html("ul", { class: "findings" });
    this.plots = [
      new Plot("Backlog", Object.fromEntries(STATES.map((state) => [state, state])), number),
      new Plot("Jobs per second", { added: "added", done: "done", failed: "failed" }, rate),
      new Plot("Age", { oldest: "oldest waiting job" }, duration),
    ];
    this.tabs = STATES.map((state) => html("button", { type: "button", onclick: () => steadily(() => this.list(state)) }));
    this.bulk = html(
      "span",
      { class: "bulk" },
      button("Retry all", () => this.confirmDead("retry_dead", "Retry", "They join the queue with new attempts.")),
      button("Delete all", () => this.confirmDead("delete_dead", "Delete", "This cannot be undone.")),
    );
    this.errors = html("ul", { class: "errors" });
    this.jobs = html("ol", { class: "jobs" });
    this.note = html("p", { class: "note" });
    this.more = html("button", { type: "button", hidden: true, onclick: () => this.showMore() }, "Show more");
    this.element = html(
      "section",
      { id: "queue", "aria-label": "The opened queue", hidden: true },
      html("div", { class: "heading" }, this.title, this.workers, html("a", { href: "#" }, "close")),
      this.reasons,
      html("div", { class: "plots" }, ...this.plots.map((plot) => plot.element)),
      html("div", { class: "states", role: "group", "aria-label": "Jobs" }, ...this.tabs, this.bulk),
      this.errors,
      this.jobs,
      this.note,
      this.more,
    );
    const request = () => this.queue && ask("jobs", { queue: this.queue.name, state: this.state, count: this.count });
    this.poll = new Poll(PERIOD, request, (found) => this.drawJobs(found));
  }

  /** Show a queue, or nothing for null. */
  draw(queue) {
    const isNew = queue !== null && queue.name !== this.queue?.name;
    this.queue = queue;
    this.element.hidden = queue === null;
    if (queue === null) return;
    say(this.title, queue.name);
    say(this.workers, queue.idle === null ? "" : counted(queue.idle, "idle worker"));
    each(this.reasons, queue.reasons, () => html("li", {}, html("span"), html("p", { class: "advice" })), (item, reason) => {
      set(item, "class", reason.severity);
      say(item.children[0], reason.text);
      say(item.children[1], reason.advice);
    });
    for (const plot of this.plots) plot.draw(queue.history);
    STATES.forEach((state, place) => say(this.tabs[place], `${number(queue[state])} ${state}`));
    if (isNew) this.list(queue.reasons.find((reason) => reason.state)?.state ?? STATES.find((state) => queue[state]) ?? "waiting");
    this.bulk.hidden = this.state !== "dead" || queue.dead === 0;
    if (isNew) reveal(this.title);
  }

  list(state) {
    Object.assign(this, { state, count: FIRST_JOBS });
    STATES.forEach((other, place) => set(this.tabs[place], "aria-pressed", String(other === state)));
    this.bulk.hidden = state !== "dead" || this.queue.dead === 0;
    this.drawJobs({});
    say(this.note, "Loading…");
    this.poll.now();
  }

  showMore() {
    this.count = Math.min(5 * this.count, JOBS_MAX);
    this.poll.now();
  }

  drawJobs({ jobs = [], more = false, errors = [], examined = 0, problem }) {
    // The list stays, because somebody may be reading a traceback in it.
    if (problem) return say(this.note, `The jobs cannot be read${this.jobs.children.length ? " again" : ""}: ${problem}`);
    // With a single job, the summary would only repeat its error.
    each(this.errors, examined > 1 ? errors : [], () => html("li", {}, html("b"), html("code")), (item, [error, count]) => {
      say(item.children[0], `${number(count)} of ${examined < this.queue?.[this.state] ? "the first " : ""}${number(examined)}`);
      say(item.children[1], error);
    });
    keyed(this.jobs, jobs, (job) => job.id, () => this.makeJob(), drawJob);
    this.more.hidden = !more || this.count >= JOBS_MAX;
    const rest = more && this.more.hidden ? `oarlock replica jobs NAME --${this.state} --limit 0 lists all.` : "";
    say(this.note, jobs.length ? rest : `No job is ${this.state}.`);
  }

  makeJob() {
    const name = this.queue.name;
    const retry = button("Retry", () => this.actions.send({ act: "retry", name, id: row.item.id, state: row.item.state }));
    const remove = button("Delete", () => {
      const { id, state, item, worker } = row.item;
      const held = state === "running" ? `\n${worker ?? "Its worker"} may still finish it.` : "";
      this.actions.confirm({ act: "delete", name, id, state }, "Delete 1 job", `Delete the ${state} job ${id} of ${name}?`, item + held);
    });
    const parts = { id: html("b"), past: html("span", { class: "note" }), item: html("code"), error: html("summary"), frames: html("code"), retry, remove };
    const row = html(
      "li",
      {},
      html("div", {}, html("p", {}, parts.id, " ", parts.past), parts.item, html("details", {}, parts.error, parts.frames)),
      html("span", { class: "bulk" }, retry, remove),
    );
    return Object.assign(row, { parts });
  }

  /** Ask about the jobs that are dead now. The action names them, so it spares those that die later. */
  async confirmDead(act, verb, effect) {
    const { name } = this.queue;
    const { ids, more, problem } = await ask("dead", { queue: name }).catch((error) => ({ problem: error.message }));
    if (problem) return this.actions.tell(`The dead letters cannot be read: ${problem}`, "problem");
    if (ids.length === 0) return this.actions.tell(`${name} has no dead letters any more.`);
    const which = more ? `first ${counted(ids.length, "dead letter")}` : "dead letters";
    const rest = more ? `\nThere are more. oarlock replica ${verb.toLowerCase()} NAME --dead covers all.` : "";
    this.actions.confirm({ act, name, ids }, `${verb} ${counted(ids.length, "job")}`, `${verb} the ${which} of ${name}?`, effect + rest);
  }
}

function drawJob({ parts }, job) {
  const [error, ...frames] = (job.error ?? "").split("\n");
  say(parts.id, `Job ${job.id}`);
  say(parts.past, pastOf(job));
  say(parts.item, job.item);
  say(parts.error, error);
  say(parts.frames, frames.join("\n") || "There is no traceback.");
  parts.error.parentElement.hidden = job.error === null;
  parts.retry.hidden = job.state !== "dead" && job.state !== "delayed";
  say(parts.retry, job.state === "delayed" ? "Run now" : "Retry");
  for (const each of [parts.retry, parts.remove]) set(each, "aria-label", `${each.textContent} job ${job.id}`);
}

function pastOf(job) {
  const worker = job.worker ?? "an unknown worker";
  return [
    job.state === "running" && `held by ${worker} for ${duration(job.started_ago ?? 0)}`,
    job.state === "delayed" && `due in ${duration(job.due_in)}`,
    job.state !== "running" && job.failed_ago !== null && `failed ${duration(job.failed_ago)} ago on ${worker}`,
    job.attempts > 0 && counted(job.attempts, "attempt"),
    `put ${duration(job.age)} ago`,
    job.priority !== 0 && `priority ${job.priority}`,
    job.key !== null && `key ${job.key}`,
  ].filter(Boolean).join(" · ");
}
