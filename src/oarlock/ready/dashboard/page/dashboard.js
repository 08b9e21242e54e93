// The dashboard: the lab's view of a running cluster, with sections for what ready members store.
//
// The fragment of the address names the opened queue, so that a reload keeps it.

import { Actions } from "./actions.js";
import { html, say, set } from "./dom.js";
import { View, section } from "./live.js";
import { Poll, Table, ask, button, counted, duration, fill, number, rate, size } from "./parts.js";
import { drawSparkline, sparkline } from "./plots.js";
import { QueueSection } from "./queue.js";
import { refusal, reveal, steadily } from "./steady.js";

const PERIOD = 1000;
const OLD = 15; // seconds after which the page states the age of a reading

class Dashboard extends View {
  constructor() {
    super("dashboard", "oarlock replica dashboard");
    this.actions = new Actions(() => Promise.all([this.poll.now(), this.opened.poll.now()]));
    this.opened = new QueueSection(this.actions);
    this.filter = html("input", { "aria-label": "Filter by name", placeholder: "Filter by name", oninput: () => this.poll.now() });
    this.header.querySelector("nav").prepend(this.filter);
    this.staleness = html("p", { id: "staleness", role: "status" });
    this.attention = html("p", { id: "attention" });
    this.unused = html("p", { id: "unused" });
    this.missing = html("p", { id: "missing", role: "status" });
    this.queues = new Table("Queue", "Status", "#Waiting", "Trend", "#Oldest", "#Delayed", "#Running", "#Dead", "#Added/s", "#Done/s", "#Idle workers");
    this.locks = new Table("Lock", "Holder", "#Waiters", "Next waiter", "#Token", "Action");
    this.sizes = new Table("Structure", "Kind", "#Items", "#Size", "#Budget", "Used");
    this.total = html("p", { class: "total" }, html("span"), html("meter", { hidden: true }));
    this.certificates = new Table("Member", "Expires", "Problem");
    this.heartbeats = new Table("Member", "State");
    this.stored = html(
      "div",
      { id: "stored" },
      section("Queues", ...this.queues.parts, this.unused, this.missing),
      this.opened.element,
      section("Locks", ...this.locks.parts),
      section("Sizes", this.total, ...this.sizes.parts),
    );
    const [top, , members] = this.main.children;
    top.append(this.attention, this.staleness);
    top.after(this.stored);
    members.append(...this.heartbeats.parts);
    members.after(section("Certificates", ...this.certificates.parts));
    this.poll = new Poll(PERIOD, () => ask("structures", { filter: this.filter.value, queue: openedName() }), (found) => this.drawStored(found));
    addEventListener("hashchange", () => this.poll.now());
  }

  growOld(problem, advice) {
    steadily(() => super.growOld(problem, advice));
  }

  draw(cluster) {
    steadily(() => this.drawCluster(cluster));
  }

  drawCluster(cluster) {
    super.draw(cluster.admin ? cluster : { ...cluster, members: [] });
    document.title = `${cluster.severity === "fine" ? "" : "⚠ "}Oarlock dashboard`;
    say(this.attention, cluster.attention);
    this.rows.closest(".wide-table").hidden = !cluster.admin;
    for (const list of [this.elections, this.story]) list.parentElement.hidden = list.children.length === 0;
    this.heartbeats.draw({ rows: cluster.admin ? [] : cluster.members }, "", nameOf, () => this.heartbeats.row(), (row, member) => {
      write(row, [member.name, member.state]);
      set(row, "class", member.problem !== "" && "critical");
    });
    const none = cluster.admin ? "No member has reported a certificate." : "Certificates, roles and events need admin.toml.";
    this.certificates.draw({ rows: cluster.certificates }, none, nameOf, () => this.certificates.row(), (row, { name, days, problem, severity }) => {
      const left = duration(Math.abs(days) * 86400);
      write(row, [name, days > 0 ? `in ${left}` : `expired ${left} ago`, problem || "none"]);
      set(row, "class", severity);
    });
  }

  drawStored(found) {
    const isOld = Boolean(found.problem) || !found.current;
    set(this.stored, "data-stale", isOld);
    say(this.staleness, stalenessOf(found));
    if (found.queues) {
      set(this.stored, "data-read-only", found.readOnly);
      say(this.missing, openedName() && !found.opened ? `There is no queue named "${openedName()}".` : "");
      say(this.unused, found.unused.length ? `Workers also wait for queues that have never had a job: ${found.unused.join(", ")}.` : "");
      const none = (things) => (this.filter.value.trim() ? `No ${things} match the filter.` : `There are no ${things}.`);
      const own = "The members run a class of their own, and have no named structures.";
      this.drawQueues(found.queues, isOld, found.totals ? none("queues") : own);
      this.drawLocks(found.locks, none("held locks"));
      this.drawSizes(found.sizes, found.totals, found.totals ? none("structures") : own);
      this.opened.draw(found.opened);
    }
    for (const each of this.stored.querySelectorAll(".act")) each.disabled = isOld;
  }

  drawQueues(table, isOld, empty) {
    const make = ({ name }) => {
      const onclick = () => name === this.opened.queue?.name && reveal(this.opened.title);
      return this.queues.row(html("a", { href: `#${new URLSearchParams({ queue: name })}`, onclick }, name), html("span"), "", sparkline());
    };
    this.queues.draw(table, empty, nameOf, make, (row, queue) => {
      const [, status, , trend] = row.children;
      const labels = [...new Set(queue.reasons.map((reason) => reason.label))];
      const rates = [queue.history.added, queue.history.done].map((values) => rate(isOld ? null : values.at(-1)));
      const counts = [queue.delayed, queue.running, queue.dead].map(number);
      write(row, [null, null, number(queue.waiting), null, queue.waiting ? duration(queue.oldest) : "–", ...counts, ...rates, String(queue.idle ?? "–")]);
      const usual = queue.size || queue.history.done.at(-1) ? "working" : "empty";
      say(status.firstElementChild, labels.join(", ") || (isOld ? "unknown" : usual));
      set(status.firstElementChild, "class", `badge ${queue.reasons[0]?.severity ?? (isOld ? "info" : "fine")}`);
      set(status, "title", queue.reasons.map((reason) => reason.text).join("\n") || null);
      set(row, "aria-current", queue.name === openedName() && "true");
      drawSparkline(trend.firstElementChild, queue.history);
    });
  }

  drawLocks(table, empty) {
    const make = ({ name, owner, token }) => {
      const details = `${owner} is told at once. The next waiter gets the lock, even if a holder that hangs is still at work.`;
      const unlock = () => this.actions.confirm({ act: "unlock", name, owner, token }, "Unlock", `Take ${name} away from its holder?`, details);
      return this.locks.row("", "", "", "", "", button("Unlock", unlock));
    };
    this.locks.draw(table, empty, (lock) => JSON.stringify([lock.name, lock.owner, lock.token]), make, (row, lock) => {
      write(row, [lock.name, lock.owner, number(lock.waiters), lock.next_waiter || "–", lock.token]);
    });
  }

  drawSizes(table, totals, empty) {
    this.total.hidden = !totals;
    if (totals) {
      const limit = totals.limit === null ? "" : ` of ${size(totals.limit)}`;
      say(this.total.firstChild, `${size(totals.bytes)}${limit} in ${counted(totals.count, "structure")}`);
      fill(this.total.lastChild, totals.bytes, totals.limit, "The share of the limit that all structures use");
    }
    this.sizes.draw(table, empty, nameOf, () => this.sizes.row("", "", "", "", "", html("meter")), (row, found) => {
      const { name, kind, bytes, budget = null, capacity = null } = found;
      const items = number(found.size) + (capacity === null ? "" : ` of ${number(capacity)}`);
      write(row, [name, kind, items, size(bytes), budget === null ? "–" : size(budget)]);
      const byItems = capacity !== null && (budget === null || found.size * budget > bytes * capacity);
      fill(row.querySelector("meter"), ...(byItems ? [found.size, capacity] : [bytes, budget]), "The share of its limit");
    });
  }
}

function nameOf(item) {
  return item.name;
}

function openedName() {
  return new URLSearchParams(location.hash.slice(1)).get("queue") ?? "";
}

/** Set the texts of a row's first cells. Null skips a cell. */
function write(row, texts) {
  texts.forEach((text, place) => text !== null && say(row.children[place], text));
}

function stalenessOf({ problem, age, current, source, queues }) {
  if (!queues) return problem ? `The queues, locks and sizes cannot be read: ${problem}.` : "";
  if (problem) return `The queues, locks and sizes are from ${duration(age)} ago, and cannot be read again: ${problem}.`;
  if (!current) return `The queues, locks and sizes are the last that ${source} knows. They may be outdated, and cannot be changed without a quorum.`;
  return age > OLD ? `The queues, locks and sizes are from ${duration(age)} ago.` : "";
}

const dashboard = new Dashboard();
dashboard.main.append(dashboard.actions.dialog, html("div", { id: "toasts" }, refusal, dashboard.actions.message));
document.body.append(dashboard.header, dashboard.main);
dashboard.run();
dashboard.poll.now();
