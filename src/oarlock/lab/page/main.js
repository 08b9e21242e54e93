// The page: decides which moment of which run is shown, and sends the reader's commands to the engine.

import { followAddress, fromFragment, pushAddress, replaceAddress, toFragment } from "./address.js";
import { Aim } from "./aim.js";
import { drawSpaceTime, drawTimeLine } from "./canvas.js";
import { Chosen } from "./chosen.js";
import { Code } from "./code.js";
import { openHelp, openLink, openRules } from "./dialogs.js";
import { html, say, set } from "./dom.js";
import { Refusal, preload } from "./engine.js";
import { Exercises } from "./exercises.js";
import { layoutOf } from "./layout.js";
import { Lesson, LessonCard, PARTS } from "./lesson.js";
import { Messages, Story } from "./lists.js";
import { Logs } from "./logs.js";
import { Menu } from "./menu.js";
import { Ring } from "./ring.js";
import { Run, leaderOf } from "./run.js";
import { advance, embedded, fetchContents, fetchExercises, fetchLesson, save } from "./source.js";
import { seconds } from "./words.js";

const SPEEDS = [0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5];
const AHEAD = 10; // seconds of virtual time that free play simulates in advance
const TIME_MAX = 3600; // as in lab/commands.py
const STEP_SECONDS = 0.7; // with reduced motion: real seconds between two frames
const STEP_MAX = 0.25; // with reduced motion: virtual seconds per frame
const FRAME_MAX = 0.1; // longest frame in seconds, so that a hidden page does not jump when it reappears
const APPROACH_SPEED = 0.09; // the speed at which a lesson arrives at its next step
const RECORDED_SPEED_MAX = 0.5; // a run of the exercises plays at this speed, or slower if it is short
const RECORDED_SECONDS_MIN = 4; // real seconds that such a run takes at least
const FREE_SIZES = [3, 5, 7, 9];
const MEMBERS_MAX = 9;
const SLOW = 1000; // milliseconds after which the page says that it is waiting for the engine
const NO_MARKS = [];

const $ = (id) => document.getElementById(id);

class Lab {
  constructor() {
    this.run = null;
    this.time = 0;
    this.lesson = null;
    this.position = 0; // of the current step in the lesson
    this.moving = false; // whether the lesson is on its way to the next step
    this.everything = false; // whether a lesson shows all controls
    this.speed = 0.2;
    this.speedIsChosen = false; // whether the reader has set the speed
    this.tab = "events";
    this.pane = "logs"; // what a phone shows below the picture: "logs" or "chosen"
    this.sent = null; // the commands that the engine is still working on, and the run that they change
    this.discarded = null; // how many later actions a change in the past has discarded, and the address that has them
    this.failure = null; // the error of the last call to the engine
    this.lessons = []; // names and titles
    this.rules = [];
    this.exercises = null; // created when they are first opened
    this.exercising = false; // whether the exercises are shown
    this.saved = false; // whether this page is a file with one run or lesson
    this.loads = 0; // counts changes of the run, so that a late response cannot replace a newer run
    this.view = { member: 1, message: null, entry: null, event: null, marks: NO_MARKS, playing: false, canChange: false };
    this.still = matchMedia("(prefers-reduced-motion: reduce)");
    this.aim = new Aim();
    this.card = new LessonCard((choice) => {
      this.lesson.predictions.set(this.position, choice);
      this.turn(1);
    });
    const command = (...texts) => this.command(...texts);
    this.ring = new Ring($("ring"), $("requests"), {
      choose: (id, element, byKey) => {
        this.menu.toggle(id, element);
        this.choose({ member: id });
        if (byKey) this.menu.focus();
      },
      tapMessage: (id) => {
        if (this.view.parts.has("actions")) this.hold();
        this.choose({ message: id });
      },
      command,
    });
    this.menu = new Menu($("ring"), { command, write: () => this.chosen.request("put") });
    this.logs = new Logs($("logs"), {
      choose: (id) => this.choose({ member: id }),
      chooseEntry: (id, index) => this.choose({ member: id, entry: { id, index } }),
    });
    this.chosen = new Chosen($("chosen"), $("logs"), { command, notify: (text) => this.notify(text) });
    this.story = new Story($("story"), (position) => {
      this.go(this.run.events[position][0]);
      this.showCode(position);
    });
    this.code = new Code($("code"));
    this.messages = new Messages($("messages"), { drop: (id) => this.command(`drop ${id}`), hold: () => this.hold() });
    this.listen();
  }

  /** The current step, unless there is no lesson or the reader has branched off from it. */
  get step() {
    const step = this.lesson?.steps[this.position];
    return step?.run === this.run ? step : null;
  }

  // ---- Input

  listen() {
    const buttons = {
      back: () => this.turn(-1),
      next: () => this.turn(1),
      return: () => {
        this.leaveFor(this.stepAddress());
        this.goToStep(this.position);
      },
      restore: () => this.visit(this.discarded.address),
      "new-run": () => this.visit(freePlay(this.run.data.commands[0][1])),
      "show-code": () => this.showCode(this.step.code),
      everything: () => {
        this.everything = !this.everything;
        this.remember();
        this.draw();
      },
      pane: () => {
        this.pane = this.pane === "logs" ? "chosen" : "logs";
        this.draw();
      },
      start: () => this.go(0),
      end: () => this.go(this.run.end),
      "event-back": () => this.go(this.run.previous(this.time)),
      "event-next": () => this.go(this.run.next(this.time)),
      play: () => (this.view.playing ? this.go(this.time) : this.play()),
      help: () => openHelp($("dialog")),
      share: () => openLink($("dialog"), location.href.split("#")[0] + toFragment(this.address()), this.exercising),
      save: () => this.request(() => save({ ...this.address(), lesson: this.step ? this.lesson.name : "" })),
      add: () => this.command(`add ${this.newcomer}`),
      heal: () => this.command("heal"),
      rules: () => this.openRules(),
    };
    for (const [id, act] of Object.entries(buttons)) $(id).addEventListener("click", () => this.run && act());
    $("moment").addEventListener("input", (event) => this.run && this.go(Number(event.target.value)));
    $("lesson").addEventListener("change", ({ target: { value } }) => {
      if (value === "exercises") this.visit({ exercises: true });
      else this.visit(value.startsWith("cluster") ? freePlay(value) : { lesson: value });
    });
    for (const speed of SPEEDS) $("speed").append(html("option", { value: speed }, `${speed * 100}% speed`));
    $("speed").value = this.speed;
    $("speed").addEventListener("change", ({ target }) => Object.assign(this, { speed: Number(target.value), speedIsChosen: true }));
    for (const tab of $("tabs").children) tab.addEventListener("click", () => this.showTab(tab.id.slice(4)));
    $("tabs").addEventListener("keydown", (event) => this.turnTab(event));
    document.addEventListener("keydown", (event) => this.key(event));
    this.still.addEventListener("change", () => this.draw());
    addEventListener("resize", () => this.draw());
    this.showTab(this.tab);
  }

  key(event) {
    const typing = event.target.closest("input, select, [role=tab], dialog, #code, #exercises");
    if (!this.run || typing || event.ctrlKey || event.metaKey || event.altKey) return;
    const turns = event.shiftKey || !this.view.parts.has("playback");
    const acts = {
      ArrowLeft: turns ? "back" : "event-back",
      ArrowRight: turns ? "next" : "event-next",
      Home: "start",
      End: "end",
      "?": "help",
      ...(event.target.closest("button, [role=button]") ? {} : { " ": "play" }),
    };
    const button = acts[event.key] && $(acts[event.key]);
    if (button && !button.closest("[data-part]:not([data-revealed])")) button.click();
    else if (this.run.at(this.time).members[event.key]) this.choose({ member: Number(event.key) });
    else return;
    event.preventDefault();
  }

  choose({ member = this.view.member, message = null, entry = null }) {
    if (!this.view.parts.has("actions")) return this.menu.close();
    Object.assign(this.view, { member, message, entry });
    const inLogs = $("logs").contains(document.activeElement);
    this.pane = "chosen";
    this.draw();
    // On a phone, the selection has taken the place of the logs.
    if (inLogs && getComputedStyle($("logs")).visibility === "hidden") $("chosen").focus({ preventScroll: true });
  }

  showTab(name) {
    this.tab = name;
    for (const tab of $("tabs").children) {
      const selected = tab.id === `tab-${name}`;
      set(tab, "aria-selected", String(selected));
      set(tab, "tabindex", selected ? 0 : -1);
      set($(tab.getAttribute("aria-controls")), "hidden", !selected);
    }
    this.draw();
  }

  turnTab(event) {
    const way = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (!way) return;
    const tabs = [...$("tabs").children].filter((tab) => tab.offsetParent);
    const next = tabs[(tabs.indexOf(event.target) + way + tabs.length) % tabs.length];
    next.click();
    next.focus();
  }

  // ---- Lessons

  /** Open a step of a lesson, or with `commands` the run that has branched off from that step. */
  async openLesson({ lesson, step = 0, everything, ...address }) {
    if (!this.lessons.some(({ name }) => name === lesson)) {
      if (!this.run) await this.openLesson({ lesson: this.lessons[0].name });
      this.notify(`There is no lesson “${lesson}”. Choose one from the list.`);
      return;
    }
    const fetchBoth = () => Promise.all([fetchLesson(lesson), address.commands && simulate(address)]);
    const data = await this.load(fetchBoth, address.commands ? undefined : "Loading the lesson…");
    if (!data) return;
    const [recorded, branch] = data;
    this.showExercises(false);
    this.lesson = new Lesson(recorded);
    this.everything ||= Boolean(everything);
    this.position = this.lesson.nearest(step);
    if (branch) this.showRun(branch, address.time);
    else this.goToStep(this.position, address.time);
  }

  goToStep(position, time) {
    const step = this.lesson.steps[position];
    this.loads++;
    this.replace(step.run);
    this.position = position;
    if (step.selects) this.view.member = step.selects;
    this.pane = step.reveals.includes("actions") ? "chosen" : "logs";
    this.time = Math.min(time ?? step.time, step.run.end);
    this.notify("");
    this.pause();
    this.remember();
  }

  /** Go to the previous or next step. The way forward is animated, unless that is already happening. */
  turn(direction) {
    if (!this.step) return;
    const target = this.lesson.steps[this.position + direction];
    if (this.view.event !== null) scrollTo(0, 0); // back from the code to the picture
    if (!target) {
      if (direction > 0 && this.view.canChange) this.visit(this.following() ?? freePlay("cluster 5"));
    } else if (direction > 0 && !this.moving && !this.still.matches && target.run === this.run && target.time > this.time) {
      this.time = Math.max(this.time, this.step.time);
      this.moving = true;
      this.play();
    } else {
      this.goToStep(this.position + direction);
    }
  }

  /** Return the address of the lesson after this one, if there is one. */
  following() {
    const next = this.lessons[this.lessons.findIndex(({ name }) => name === this.lesson.name) + 1];
    return next && { lesson: next.name };
  }

  // ---- Exercises

  async openExercises() {
    const data = await this.load(() => Promise.all([fetchExercises(), fetchLesson("replication")]), "Loading the exercises…");
    if (!data) return;
    const [exercises, lesson] = data;
    this.exercises ??= new Exercises(exercises, {
      play: (run, title) => this.exercising && this.playRecorded(run ?? lesson.scenes[0].run, title),
      watch: (time) => this.watch(time),
    });
    this.lesson = null;
    this.showExercises(true);
    this.exercises.show();
  }

  /** The runs of the exercises are recordings: to change one, the engine would need the learner's code. */
  showExercises(shown) {
    this.exercising = shown;
    this.view.canChange = !shown;
    set($("exercises"), "hidden", !shown);
    set($("save"), "hidden", shown);
    say($("tab-events"), shown ? "Events" : "Events and code");
  }

  playRecorded(run, title) {
    this.replace(new Run({ ...run, title }));
    const fastest = Math.min(RECORDED_SPEED_MAX, this.run.end / RECORDED_SECONDS_MIN);
    if (!this.speedIsChosen) $("speed").value = this.speed = SPEEDS.findLast((speed) => speed <= fastest) ?? SPEEDS[0];
    this.go(this.still.matches ? this.run.end : 0);
    if (!this.still.matches) this.play();
  }

  /** Bring the picture into view, and pause it at a moment. Without one, play it from the start. */
  watch(time) {
    this.go(time ?? 0);
    if (time === undefined) this.play();
    const { top, bottom } = $("screen").getBoundingClientRect();
    if (top < 0 || bottom > innerHeight) $("screen").scrollIntoView();
  }

  // ---- Time

  /** Pause at a moment. Looking back does not undo a lesson's steps. */
  go(time) {
    this.time = Math.max(0, Math.min(time, this.run.end));
    if (this.step && this.time > this.step.time) {
      this.position = Math.max(this.position, this.lesson.positionAt(this.run, this.time));
    }
    this.pause();
    this.remember();
  }

  play() {
    if (this.time >= this.run.end && !this.extensible) this.time = 0;
    this.view.playing = true;
    this.stepped = 0;
    this.last = performance.now();
    cancelAnimationFrame(this.pending);
    this.pending = requestAnimationFrame((now) => this.frame(now));
    this.draw();
  }

  pause() {
    this.view.playing = this.moving = false;
    this.draw();
  }

  /** Pause while the reader deals with a message, which would otherwise arrive first. */
  hold() {
    if (this.view.playing) this.go(this.time);
  }

  frame(now) {
    if (!this.view.playing) return;
    this.pass(Math.min(Math.max(0, now - this.last) / 1000, FRAME_MAX));
    this.aim.lookAfterFrame();
    this.last = now;
    this.pending = requestAnimationFrame((later) => this.frame(later));
  }

  get extensible() {
    return this.view.canChange && !this.step && !this.run.ended;
  }

  /** Advance virtual time by one frame: smoothly, or in jumps for readers who prefer reduced motion. */
  pass(passed) {
    const next = this.step && this.lesson.steps[this.position + 1];
    const stopAt = next?.run === this.run && !next.summary ? next.time : Infinity;
    if (this.still.matches) {
      this.stepped += passed;
      if (this.stepped < STEP_SECONDS) return;
      this.stepped = 0;
      this.time = Math.max(this.run.next(this.time), this.time + STEP_MAX);
    } else {
      // Between steps, hurry through the quiet part and slow down for the events just before the caption.
      this.time += passed * (this.moving ? Math.max(APPROACH_SPEED, 0.7 * (stopAt - this.time)) : this.speed);
    }
    if (this.time >= stopAt) {
      this.goToStep(this.position + 1);
      return;
    }
    this.time = Math.min(this.time, this.run.end);
    if (this.extensible && this.run.end - this.time < AHEAD / 2) this.extend();
    else if (this.time >= this.run.end) {
      this.notify(this.run.ended);
      this.pause();
      this.remember();
    }
    this.draw(true);
  }

  // ---- The address

  /** Return what identifies this moment of this run, and the step of the lesson if one is open. */
  address() {
    if (this.exercising) return { exercises: true };
    const { step, time } = this;
    if (step) return { ...this.stepAddress(), time: time === step.time ? undefined : time };
    const { seed, commands } = this.run.data;
    return { ...this.stepAddress(), seed, commands, until: this.run.end, time };
  }

  stepAddress() {
    return this.lesson ? { lesson: this.lesson.name, step: this.position, everything: this.everything } : {};
  }

  /** Put the address into the URL, so that a reload returns here. A saved page already has its run. */
  remember() {
    const address = this.address();
    replaceAddress(this.saved ? { step: address.step, time: address.time } : address);
  }

  /** Keep the present moment in the browser's history, and add an entry for what is shown next. */
  leaveFor(address) {
    if (this.run) this.remember();
    pushAddress(address);
  }

  /** Like `open`, but the browser's Back returns to the present moment. */
  visit(address) {
    this.leaveFor(address);
    return this.open(address);
  }

  /** Like `open`, for an address from outside, which may have been cut off on its way here. */
  async follow(address) {
    this.failure = null;
    if (!address.lacksCommands) await this.open(address);
    if (!address.lacksCommands && !(this.failure instanceof Refusal)) return;
    const why = address.lacksCommands ? "it has no commands" : this.failure.message.split(/[.;] /)[0];
    if (!this.run) await this.open({ lesson: address.lesson, step: address.step });
    this.notify(`This link is damaged, perhaps cut off: ${why}.`);
  }

  /** Open the exercises, a lesson, or the run of a list of commands. An empty address leads to the first lesson. */
  async open(address) {
    if (address.exercises) return this.openExercises();
    if (address.lesson !== undefined || !address.commands) return this.openLesson({ ...address, lesson: address.lesson ?? this.lessons[0].name });
    const data = await this.load(() => simulate(address));
    if (!data) return false;
    this.showExercises(false);
    this.lesson = null;
    this.showRun(data, address.time);
    return true;
  }

  // ---- The engine

  /** Pause a new run at a moment. Without one, play it from the start. */
  showRun(data, time) {
    this.replace(new Run(data));
    this.go(time ?? 0);
    if (time === undefined && !this.still.matches) this.play();
  }

  replace(run) {
    this.run = run;
    this.moving = false;
    this.discarded = null;
    this.view.message = this.view.entry = this.view.event = null;
    this.code.clear();
  }

  /**
   * Execute commands now, and discard what the run had after this moment. A paused run stays paused. The reader can
   * return to an open lesson, and to the discarded actions. Return false if the commands were not executed.
   */
  async command(...texts) {
    const { run } = this;
    // The engine may not have answered an earlier click yet. This one must neither undo nor repeat it.
    const pending = this.sent?.run === run ? this.sent : null;
    if (pending?.texts.join() === texts.join()) return true;
    const time = run.timeOfCommand(this.time);
    const earlier = (pending ?? run.data).commands.filter(([when]) => when <= time);
    const sent = { run, texts, commands: [...earlier, ...texts.map((text) => [time, text])] };
    this.sent = sent;
    const data = await this.load(() => simulate({ seed: run.data.seed, commands: sent.commands, time }));
    if (this.sent !== sent) return true; // a later request has these commands too
    this.sent = null;
    if (!data) return false;
    const { playing } = this.view;
    const count = this.step ? 0 : run.data.commands.filter(([when]) => when > time).length;
    const discarded = count ? { count, address: this.address() } : this.discarded;
    if (count) this.leaveFor(discarded.address); // `go` then gives the new entry its own address
    this.replace(new Run(data));
    this.discarded = discarded;
    this.go(time);
    this.notify(this.run.refusalsAt(time).slice(run.refusalsAt(time).length).at(-1));
    if (playing) this.play();
    return true;
  }

  /** Simulate more of this run before playback reaches its end. */
  async extend() {
    if (this.busy) return;
    const { run } = this;
    const { seed, commands } = run.data;
    const data = await this.attempt(() => advance({ seed, commands, since: run.end, until: run.end + AHEAD }));
    if (data && this.run === run) run.append(data);
  }

  /** Show the code behind an event. If the run lacks that code, the engine traces the moment again. */
  async showCode(position) {
    const { run } = this;
    const [time, , , sentence] = run.events[position];
    const { seed, commands } = run.data;
    this.view.event = position;
    this.showTab("events");
    if (!run.code.events[position] && this.view.canChange) {
      this.code.explain("Tracing the core…");
      const data = await this.request(() => advance({ seed, commands, until: time, since: time, code_since: time }));
      if (data) run.addCode(data.code);
      if (run !== this.run || position !== this.view.event) return;
      if (!data) return this.code.clear();
    }
    const decision = run.code.events[position];
    if (decision) this.code.draw(sentence, decision, run.code.functions);
    else if (this.view.canChange) this.code.explain("This event comes from the lab, not from the core.");
    else this.code.explain("This recording has no code for this event.");
    $("code").scrollIntoView({ block: "nearest" });
  }

  openRules() {
    const { seed, commands, settings } = this.run.data;
    const kept = commands.filter(([, text]) => !text.startsWith("without "));
    const without = (names) => names.map((name) => [0, `without ${name}`]);
    const demonstrate = async ({ name, example }) => {
      if (!(await this.visit({ ...example, commands: [...example.commands, ...without([name])] }))) return;
      this.go((this.run.events.find(([, kind]) => kind === "broken")?.[0] ?? 1) - 1);
      this.play();
    };
    const apply = (names) => this.visit({ ...this.stepAddress(), seed, commands: [...kept, ...without(names)] });
    openRules($("dialog"), this.rules, settings.without, apply, demonstrate);
  }

  /** Like `request`, but return nothing if the reader has moved on in the meantime. */
  async load(call, notice) {
    const load = ++this.loads;
    const data = await this.request(call, notice);
    return load === this.loads ? data : null;
  }

  /** Like `attempt`, with a notice if the response is slow. */
  async request(call, notice) {
    const why = () => ($("loading").hidden ? "Simulating this run from its start…" : "Waiting for Python to load in your browser…");
    const slow = setTimeout(() => this.notify(notice ?? why(), "quiet"), SLOW);
    try {
      return await this.attempt(call);
    } finally {
      clearTimeout(slow);
    }
  }

  /** Return the result of a call to the engine. If the call fails, show the reason and return null. */
  async attempt(call) {
    this.busy = true;
    try {
      const result = await call();
      this.notify("");
      return result;
    } catch (error) {
      this.failure = error;
      this.notify(error.message);
      this.pause();
      return null;
    } finally {
      this.busy = false;
    }
  }

  notify(text, tone = null) {
    say($("notice"), text ?? "");
    set($("notice"), "class", tone);
    set($("notice"), "hidden", !text);
  }

  // ---- Drawing

  /** Draw the current moment. If `onlyTime` is set, skip the parts that no event has changed. */
  draw(onlyTime = false) {
    if (!this.run) return;
    const { run, time, view, step } = this;
    const state = run.at(time);
    view.parts = (!this.everything && this.lesson?.steps[this.position].parts) || PARTS;
    view.marks = step?.time === time ? step.marks : NO_MARKS;
    view.horizon = step ? Math.max(time, step.time) : Infinity; // a lesson does not give away what comes next
    if (!state.members[view.member]) view.member = leaderOf(state) ?? Number(Object.keys(state.members)[0]);
    const mode = { inLesson: Boolean(this.lesson), exercising: this.exercising, aboutVariables: Boolean(step?.selects) };
    Object.assign(view, layoutOf(view.parts, Object.keys(state.members).length, mode));
    const changed = !onlyTime || state.count !== this.drawn;
    const tenth = Math.floor(time * 10);
    if (!onlyTime) this.drawCard();
    this.ring.draw(run, state, time, view);
    if (changed || tenth !== this.tenth) this.chosen.draw(state, time, view);
    if (changed) {
      this.drawControls(run, state);
      this.logs.draw(state, view);
      this.menu.draw(state, view);
    }
    if (!onlyTime || step || run.end !== this.ended) {
      drawTimeLine($("time").querySelector("canvas"), run, this.lesson?.start ?? 0, view.horizon);
    }
    if (this.tab === "events") this.story.draw(run, time, view);
    if (this.tab === "messages") this.messages.draw(run, state, time, view);
    if (this.tab === "space-time") drawSpaceTime($("space-time").firstElementChild, run, state, time, view.horizon);
    this.drawTime(run, time);
    Object.assign(this, { drawn: state.count, ended: run.end, tenth });
  }

  drawCard() {
    const { lesson, run, view } = this;
    if (this.step) {
      const onward = !view.canChange ? "" : this.following() ? "Next lesson ›" : "Free play ›";
      this.card.drawStep(lesson, this.position, { moving: this.moving, onward });
    } else if (this.discarded) {
      const { count } = this.discarded;
      const text = `Your change has discarded ${count} later ${count === 1 ? "action" : "actions"}.`;
      this.card.drawText(text, { return: lesson, restore: true });
    } else if (lesson) {
      this.card.drawText("You have changed the run. Play it to see what happens.", { return: true });
    } else {
      this.card.drawText(run.data.title ?? (view.canChange ? "Free play: select a member, or cut a link." : "A saved run."));
    }
    set(document.body, "class", this.step ? `in-lesson${this.step.summary ? " summary" : ""}` : null);
    set(document.body, "data-introduces", this.step?.reveals.join(" "));
    set($("stage"), "data-pane", view.parts.has("actions") ? this.pane : "logs");
    say($("pane"), this.pane === "logs" ? "show details" : "show logs");
    $("lesson").value = this.exercising ? "exercises" : lesson?.name ?? run.data.commands[0]?.[1].split(" ", 2).join(" ");
    set($("new-run"), "hidden", Boolean(lesson) || !view.canChange);
    set($("everything"), "hidden", !lesson);
    set($("everything"), "aria-pressed", String(this.everything));
    for (const element of document.querySelectorAll("[data-part]")) {
      set(element, "data-revealed", view.parts.has(element.dataset.part));
    }
    say($("play"), view.playing ? "pause" : "play");
  }

  drawTime(run, time) {
    say($("clock"), seconds(time));
    $("now").style.setProperty("--part", time / (run.end || 1));
    set($("moment"), "max", run.end);
    $("moment").value = time;
    set($("moment"), "aria-valuetext", seconds(time));
  }

  drawControls(run, state) {
    const { canChange, parts } = this.view;
    this.card.drawViolation(parts.has("rules") ? state.violation : null);
    $("app").style.setProperty("--members", Object.keys(state.members).length);
    this.newcomer = [...Array(MEMBERS_MAX)].map((_, place) => place + 1).find((id) => !state.members[id]);
    say($("add"), `add n${this.newcomer}`);
    set($("add"), "hidden", !canChange || !this.newcomer || !leaderOf(state));
    set($("heal"), "hidden", !canChange || !Object.values(state.links).some((link) => link !== "fine"));
    const without = run.data.settings?.without ?? [];
    const disabled = this.rules.filter(({ name }) => without.includes(name)).map(({ sentence }) => sentence);
    say($("rules"), without.length ? `Disabled rule: ${disabled.join(" ")}` : "all rules enabled");
    set($("rules"), "class", without.length ? "broken" : null);
    set($("rules"), "hidden", !canChange);
  }
}

function freePlay(cluster) {
  return { seed: Math.floor(Math.random() * 1e6), commands: [[0, cluster]] };
}

/** Simulate a run for some time beyond the moment that is shown, and beyond its last command. */
function simulate({ seed, commands, until = 0, time = 0 }) {
  const latest = Math.max(time, ...commands.map(([when]) => when || 0));
  return advance({ seed, commands, until: Math.min(TIME_MAX, Math.max(until, latest + AHEAD)) });
}

function showProgress(fraction) {
  set($("loading"), "hidden", fraction === null);
  $("loading").querySelector("progress").value = fraction ?? 0;
}

function startSaved(lab, saved) {
  for (const id of ["share", "save"]) $(id).hidden = true;
  lab.saved = true;
  if (saved.scenes) lab.lesson = new Lesson(saved);
  else lab.replace(new Run(saved));
  const open = ({ step = 0, time }) => (lab.lesson ? lab.goToStep(lab.lesson.nearest(step), time) : lab.go(time ?? 0));
  followAddress(open);
  open(location.hash ? fromFragment(location.hash) : (saved.opens ?? {}));
}

async function start(lab) {
  const contents = await lab.attempt(fetchContents);
  if (!contents) return;
  const { chapters, rules } = contents;
  Object.assign(lab, { lessons: chapters.flatMap(({ lessons }) => lessons), rules });
  lab.view.canChange = true;
  const group = (label, options) => html("optgroup", { label }, ...options.map(([value, text]) => html("option", { value }, text)));
  $("lesson").append(
    ...chapters.map(({ title, lessons }) => group(title, lessons.map((lesson) => [lesson.name, lesson.title]))),
    group("Free play", FREE_SIZES.map((size) => [`cluster ${size}`, `Free play with ${size} members`])),
    group("Exercises", [["exercises", "Write Raft yourself"]]),
  );
  $("lesson").hidden = false;
  followAddress((address) => lab.follow(address));
  const first = fromFragment(location.hash);
  if (first.commands || first.exercises) preload(showProgress);
  await lab.follow(first);
  // Python must not compete with a lesson's first picture for bandwidth.
  requestAnimationFrame(() => setTimeout(() => preload(showProgress)));
}

if (document.documentElement.dataset.source === "live") {
  (await import("./live.js")).start($("app"));
} else {
  const saved = embedded();
  if (saved) startSaved(new Lab(), saved);
  else start(new Lab());
}
