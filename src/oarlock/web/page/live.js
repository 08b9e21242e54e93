// The view of a running cluster: fetches `oarlock.web.live.Live.view` once a second, and draws it.
//
// Every value is shown with its age. An unresponsive member's last known state is never shown as current.

import { each, html, say, set } from "./dom.js";

const PERIOD = 1000;
const TIMEOUT = 3000; // milliseconds until the program itself counts as gone
const ELECTIONS_MAX = 12;
const ELECTIONS = new Set(["election", "vote", "leader"]);
const COLUMNS = ["Member", "Role", "Term", "Last index", "Committed", "Missing entries", "Last contact with leader", "Last response"];

/** Replace the content of `app` by the cluster, and keep it up to date. */
export function start(app) {
  document.title = "Oarlock: cluster";
  const style = html("link", { rel: "stylesheet", href: "live.css" });
  document.head.append(style);
  const view = new View("cluster", "oarlock lab");
  app.replaceChildren(view.header, view.main);
  view.run();
}

/** The header and the sections. `title` follows the word Oarlock, and `program` is the command that serves the page. */
export class View {
  constructor(title, program) {
    this.program = program;
    this.answeredAt = performance.now();
    this.headline = html("p", { id: "headline", role: "status" });
    this.advice = html("p", { class: "advice" });
    this.findings = html("ul", { class: "findings" });
    this.processes = html("ul", { class: "processes" });
    this.rows = html("tbody");
    this.elections = html("ol", { class: "past", tabindex: 0 });
    this.story = html("ol", { class: "past", tabindex: 0 });
    this.header = html(
      "header",
      {},
      html("h1", {}, "Oarlock ", html("b", {}, title)),
      html("nav", { "aria-label": "This cluster" }, html("a", { href: "ticket", download: "", id: "ticket" }, "save for a ticket")),
    );
    const head = html("tr", {}, ...COLUMNS.map((name) => html("th", { scope: "col" }, name)));
    this.main = html(
      "main",
      { class: "cluster" },
      html("section", { "aria-label": "What is wrong" }, this.headline, this.advice, this.findings),
      section("Processes", this.processes),
      section("Members", html("div", { class: "wide-table", tabindex: 0 }, html("table", {}, html("thead", {}, head), this.rows))),
      section("Recent elections", this.elections),
      section("Recent events", this.story),
    );
  }

  async run() {
    for (;;) {
      const began = performance.now();
      try {
        const answer = await fetch("live", { signal: AbortSignal.timeout(TIMEOUT) });
        if (answer.ok) {
          this.draw(await answer.json());
          this.answeredAt = performance.now();
        } else {
          this.growOld("no longer serves this address", (await answer.text()).trim());
        }
      } catch {
        this.growOld("does not answer", "if it has ended, start it again, and open the address that it prints");
      }
      await new Promise((done) => setTimeout(done, Math.max(0, began + PERIOD - performance.now())));
    }
  }

  /** The program is gone, or another run of it has the port, so nothing on the page is current. */
  growOld(problem, advice) {
    const age = ago((performance.now() - this.answeredAt) / 1000);
    set(this.main, "data-old", true);
    set(this.headline, "class", "critical");
    say(this.headline, `${this.program} ${problem}. Everything below is from ${age}.`);
    say(this.advice, advice);
  }

  draw(cluster) {
    set(this.main, "data-old", false);
    set(this.headline, "class", cluster.severity);
    say(this.headline, cluster.headline);
    say(this.advice, cluster.advice);
    each(this.findings, cluster.findings, () => html("li", {}, html("span"), html("p", { class: "advice" })), (item, finding) => {
      set(item, "class", finding.severity);
      say(item.children[0], finding.text);
      say(item.children[1], finding.advice);
    });
    each(this.rows, cluster.members, () => html("tr"), drawMember);
    this.drawProcesses(cluster.processes);
    const elections = cluster.story.filter((point) => ELECTIONS.has(point.kind));
    drawPast(this.elections, elections.slice(0, ELECTIONS_MAX), cluster.now);
    drawPast(this.story, cluster.story, cluster.now);
  }

  /** `oarlock demo --lab` has processes to kill, pause and start. */
  drawProcesses(processes) {
    this.processes.parentElement.hidden = processes.length === 0;
    each(this.processes, processes, () => html("li", {}, html("span"), html("span", { class: "acts" })), (item, process) => {
      say(item.children[0], `${process.name}: ${process.state}`);
      each(item.children[1], process.acts, () => html("button", { type: "button", onclick: press }), (button, act) => {
        say(button, act);
        set(button, "aria-label", `${act} ${process.name}`);
        button.action = { name: process.name, act };
      });
    });
  }
}

/** Send a button's action. The next poll shows the result. */
function press(event) {
  const body = JSON.stringify(event.target.action);
  fetch("process", { method: "POST", headers: { "content-type": "application/json" }, body }).catch(() => {});
}

function drawMember(row, member) {
  const silent = member.problem !== "";
  if (row.dataset.id !== member.id + silent) {
    row.dataset.id = member.id + silent;
    const cells = silent ? [html("td", { colspan: COLUMNS.length - 1 })] : COLUMNS.slice(1).map((name) => html("td", { "data-name": name }));
    row.replaceChildren(html("th", { scope: "row" }), ...cells);
  }
  set(row, "class", silent ? "silent" : member.role);
  const [name, ...cells] = row.children;
  say(name, member.name);
  set(name, "title", member.url);
  if (silent) {
    const before = member.before ? ` ${capital(ago(member.seconds_ago))} it was ${member.before}.` : "";
    say(cells[0], `does not answer: ${member.problem}.${before}`);
    return;
  }
  const values = [
    member.role === "leader" ? "★ leader" : member.role,
    member.term,
    member.last,
    member.commit,
    member.missing ?? "–",
    member.heard === null ? "–" : ago(member.heard),
    ago(member.seconds_ago),
  ];
  values.forEach((value, place) => say(cells[place], String(value)));
  set(cells[4], "class", member.missing > 0 ? "behind" : false);
}

export function section(title, ...children) {
  return html("section", { "aria-label": title }, html("h2", {}, title), ...children);
}

function drawPast(list, points, now) {
  each(list, points, () => html("li", {}, html("time"), html("span"), html("small")), (item, point) => {
    const [time, text, more] = item.children;
    say(time, clock(point.last));
    set(time, "datetime", new Date(point.last * 1000).toISOString());
    say(text, point.text);
    say(more, point.times > 1 ? `${point.times} times since ${clock(point.time)}` : ago(now - point.last));
  });
}

export function clock(seconds) {
  return new Date(seconds * 1000).toLocaleTimeString([], { hour12: false });
}

export function ago(seconds) {
  const value = Math.max(0, seconds);
  if (value < 10) return `${value.toFixed(1)} s ago`;
  if (value < 120) return `${Math.round(value)} s ago`;
  if (value < 7200) return `${Math.round(value / 60)} min ago`;
  return `${Math.round(value / 3600)} h ago`;
}

function capital(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}
