// The exercises: the learner's functions, their verdicts, and on the static site an editor. See `oarlock.lab.exercises`.

import { html, say, set } from "./dom.js";
import { Editor } from "./editor.js";
import { checkExercise, inBrowser } from "./engine.js";
import { PASSED, keep, kept } from "./kept.js";
import { download } from "./source.js";
import { seconds } from "./words.js";

const FILE = "file";
const TOGETHER = "together";
const SIGNS = { passed: "✓ ", failed: "✕ " };

const $ = (id) => document.getElementById(id);
const button = (text, onclick) => html("button", { type: "button", onclick }, text);

export class Exercises {
  /** `play` shows a recorded run, or a healthy cluster for null, with a title. `watch` pauses it at a time, or replays it. */
  constructor({ template, titles, verdicts }, { play, watch }) {
    Object.assign(this, { template, titles, play, watch, selected: null, editor: null });
    this.verdicts = new Map(verdicts.map((verdict) => [verdict.name, verdict]));
    this.names = Object.keys(titles).filter((name) => name !== FILE && name !== TOGETHER);
    this.buttons = new Map(Object.keys(titles).map((name) => [name, button("", () => this.select(name, true))]));
    $("functions").append(...[...this.buttons.values()].map((each) => html("li", {}, each)));
    if (inBrowser) this.addEditor(template);
  }

  addEditor(template) {
    const unsaved = () => {
      say($("editor-keys"), "This browser does not let the page save your work. Download it before you leave.");
      set($("editor-keys"), "class", "wrong");
    };
    this.editor = new Editor(template, { submit: () => this.check(), unsaved });
    this.recallPassed();
    $("check").onclick = () => this.check();
    $("download").onclick = () => download("my_raft.py", "text/x-python", this.editor.text);
    $("start-over").onclick = () => {
      if (!confirm("Replace your code with the empty exercises?")) return;
      this.editor.replace(template);
      this.verdicts.clear();
      this.keepPassed();
      this.select(null);
    };
    for (const id of ["editor", "editor-tools"]) $(id).hidden = false;
  }

  /** Keep the marks for a reload: the number of runs that each function has passed. */
  keepPassed() {
    const passed = [...this.verdicts.values()].filter(({ status }) => status === "passed");
    keep(PASSED, new URLSearchParams(passed.map(({ name, runs }) => [name, runs])));
  }

  recallPassed() {
    for (const [name, runs] of new URLSearchParams(kept(PASSED) ?? "")) {
      if (name in this.titles) this.verdicts.set(name, { name, status: "passed", runs });
    }
  }

  /** Select the first failure, or else what has passed last. */
  show() {
    const verdicts = [...this.verdicts.values()];
    const passed = verdicts.filter(({ name, status }) => status === "passed" && name !== FILE);
    const shown = verdicts.find(({ status }) => status === "failed") ?? passed.at(-1);
    this.select(shown?.name ?? null);
  }

  async check() {
    if (this.checking) return;
    this.checking = true;
    const source = this.editor.text;
    const passed = [];
    let failed = false;
    this.verdicts.clear();
    this.selected = null;
    this.checked = source;
    say($("check"), "Checking…");
    for (const name of Object.keys(this.titles)) {
      this.drawButtons();
      const doing = name === FILE ? "Loading your code…" : `Checking: ${this.titles[name]}…`;
      if (!failed) $("outcome").replaceChildren(html("p", { class: "quiet" }, doing));
      const verdict = await checkExercise(source, name, passed).catch((error) => ({ name, status: "failed", text: error.message }));
      this.verdicts.set(name, verdict);
      if (verdict.status === "failed" && !failed) {
        failed = true;
        this.select(name); // it plays while the remaining functions are checked
      }
      if (name === FILE && verdict.status === "failed") break;
      if (this.names.includes(name) && verdict.status === "passed") passed.push(name);
    }
    this.checking = false;
    this.keepPassed();
    say($("check"), "Check");
    if (failed) this.drawButtons();
    else this.show();
  }

  /** Show a verdict and play its run. With `reveal`, also scroll the editor to the function. */
  select(name, reveal = false) {
    const verdict = this.verdicts.get(name);
    this.selected = name;
    this.drawButtons();
    $("outcome").replaceChildren(...this.outcome(name, verdict));
    if (reveal) this.editor?.reveal(this.editor.lineOf(name));
    this.editor?.blame(this.editor.text === this.checked ? verdict?.line : null);
    if (this.editor?.blamed && !verdict.violated) this.editor.revealIfHidden(verdict.line);
    if (verdict?.run) this.playRun(verdict);
    else if (verdict?.status === "failed") this.play(null, "No run shows this failure. This is a cluster with Oarlock's own rules.");
    else this.play(null, "A cluster with Oarlock's own rules. Runs with your functions appear here.");
  }

  playRun({ name, status, run }) {
    const code = name === TOGETHER ? "your functions" : `your ${name}`;
    this.play(run, status === "failed" ? `The shortest run found in which ${code} ${name === TOGETHER ? "fail" : "fails"}.` : `One of the runs that ${code} passed.`);
  }

  drawButtons() {
    for (const [name, element] of this.buttons) {
      const status = this.verdicts.get(name)?.status;
      const matters = this.names.includes(name) || status === "failed" || (name === TOGETHER && status === "passed");
      say(element, `${SIGNS[status] ?? ""}${this.titles[name]}`);
      set(element, "class", status);
      set(element, "aria-current", name === this.selected && "true");
      set(element.parentElement, "hidden", !matters);
    }
  }

  outcome(name, verdict) {
    if (verdict?.status === "failed") return this.failure(verdict);
    if (verdict?.status === "passed") return this.success(verdict);
    if (!this.editor) {
      const commands = "oarlock lab exercises my_raft.py   # writes the empty functions\noarlock lab check my_raft.py       # runs them, and plays a failure here";
      const task = this.names.includes(name) ? [html("h2", {}, this.titles[name]), html("pre", {}, this.definition(name))] : [];
      return [...task, html("p", {}, "Write the rules of Raft in your own editor, and the production core runs them."), html("pre", {}, commands)];
    }
    if (name && name !== FILE && name !== TOGETHER && !this.editor.lineOf(name)) {
      return [html("p", {}, `Your file has no function ${name}.`), button("add it to the file", () => this.add(name))];
    }
    const task = name ? `Fill in ${name}` : this.verdicts.size ? "All functions are still empty. Fill in the first" : "Fill in one function at a time";
    return [html("p", {}, `${task}, and press Check. Your code is kept and run only in this browser.`)];
  }

  /** Return a function as the template has it: empty, with its task as the docstring. */
  definition(name) {
    return this.template.split("\n\n\n").find((part) => part.startsWith(`def ${name}(`)).trimEnd();
  }

  /** Append an empty function from the template, for a file that was saved without it. */
  add(name) {
    this.editor.replace(`${this.editor.text.trimEnd()}\n\n\n${this.definition(name)}\n`);
    this.select(name, true);
  }

  success({ name, runs }) {
    const remaining = this.names.filter((each) => this.verdicts.get(each)?.status !== "passed");
    const count = `${this.names.length - remaining.length} of ${this.names.length} functions pass.`;
    const done = !remaining.length && this.verdicts.get(TOGETHER)?.status === "passed";
    const next = remaining.length ? [button(`Next: ${this.titles[remaining[0]]} ›`, () => this.select(remaining[0], true))] : [];
    return [
      html("h2", { class: "right" }, `${this.titles[name]}: passed ${runs} runs`),
      html("p", {}, done ? `${count} You have written Raft.` : count),
      ...next,
    ];
  }

  failure(verdict) {
    const { name, violated, promise, text, line, call, flaw, run, script } = verdict;
    const where = `${call?.member ? ` on n${call.member}` : ""}${run ? ` at ${seconds(call.time)}` : ""}`;
    // A wrong result is blamed on the `def` line, where there is nothing to correct.
    const toEdit = line && this.editor && (name === FILE ? line : this.editor.skipHead(line));
    const actions = [
      ...(run ? [button("go to the call", () => this.watch(call.time)), button("play again", () => this.watch())] : []),
      ...(toEdit ? [button(`edit line ${toEdit}`, () => this.editor.edit(toEdit))] : []),
    ];
    const cause = violated ? `violates ${violated}` : flaw ? `${flaw.kind} result` : line ? `error in line ${line}` : "error";
    const noRun = "None of the simulated runs went wrong because of this result, but a real cluster can.";
    return [
      html("h2", { class: "wrong" }, `${this.titles[name]}: ${cause}`),
      html("p", {}, violated ? `${promise} But: ${text}` : text || noRun),
      ...(call ? [html("p", {}, `The call${violated ? " that decided it" : ""}${where}:`), ...described(call)] : []),
      ...(flaw && flaw.call.text !== call?.text ? [html("p", {}, "For this input:"), ...described(flaw.call)] : []),
      ...(flaw ? [html("p", {}, `This result is ${flaw.kind}. ${flaw.reason}`)] : []),
      html("div", { class: "acts" }, ...actions),
      ...(script?.length ? [html("p", {}, "What happens in the run:"), ...script.map(scriptLine)] : []),
    ];
  }
}

function scriptLine({ time, command, meaning }) {
  return html("p", {}, html("code", {}, `${seconds(time)}  ${command}`), `: ${meaning}`);
}

function described({ text, result, expected, output }) {
  const needed = expected !== null && expected !== result ? `, but the paper's rule gives ${expected}` : "";
  return [
    html("pre", {}, result === null ? text : `${text}\nreturned ${result}${needed}`),
    ...(output ? [html("p", {}, "It printed:"), html("pre", {}, output)] : []),
  ];
}
