// A lesson as a sequence of steps, and the card that shows the current step.

import { each, html, say, set } from "./dom.js";
import { Run } from "./run.js";
import { seconds } from "./words.js";

/** The symbols and controls that a lesson draws only once a step has revealed them. Free play draws them all. */
export const PARTS = new Set([
  ...["roles", "timers", "terms", "slow-links"], // in the ring
  ...["commands", "pre-votes", "votes", "heartbeats", "entries", "forwards", "rejections"], // messages
  ...["logs", "contents", "volatile", "commit", "commit-index", "state", "progress"], // in the logs
  ...["story", "time", "playback", "actions", "everything", "tools", "rules"], // panels and buttons
  ...["disks", "transfer", "reads", "snapshots", "membership"], // further actions
]);

const $ = (id) => document.getElementById(id);

export class Lesson {
  constructor(data) {
    Object.assign(this, data);
    let parts = new Set(data.known);
    this.steps = data.scenes.flatMap((scene) => {
      const run = new Run(scene.run);
      return scene.steps.map((step) => ({ ...step, run, parts: (parts = new Set([...parts, ...step.reveals])) }));
    });
    this.start = Math.min(...this.steps.map((step) => step.time)); // earlier commands only set the scene
    const { run, time } = this.steps.at(-1);
    this.steps.push({ run, time, parts, text: "*Remember*", aside: this.differs, marks: [], reveals: [], choices: [], code: null, summary: true });
    this.predictions = new Map(); // the chosen answers, by the position of the question
  }

  /** Return the position of a step that exists, for any number in a link. */
  nearest(position) {
    return Math.max(0, Math.min(Math.floor(position), this.steps.length - 1));
  }

  /** Return the position of the last step of a run up to a time, or else of the run's first step. */
  positionAt(run, time) {
    const reached = this.steps.findLastIndex((step) => step.run === run && step.time <= time && !step.summary);
    return reached >= 0 ? reached : this.steps.findIndex((step) => step.run === run);
  }
}

/** Return the nodes of a text in which *asterisks* mark the terms that it defines. */
function withTerms(text) {
  return text.split("*").map((piece, place) => (place % 2 ? html("dfn", {}, piece) : piece));
}

export class LessonCard {
  constructor(predict) {
    this.predict = predict;
  }

  /** Draw a step. `moving` is true on the way to the next step, and `onward` labels the button after the summary. */
  drawStep(lesson, position, { moving, onward }) {
    const step = lesson.steps[position];
    const asks = step.choices.length > 0 && !moving;
    this.caption(step.text, true);
    this.verdict(lesson.steps[position - 1], lesson.predictions.get(position - 1));
    each($("remember"), step.summary ? lesson.remember : [], () => html("li"), say);
    $("aside").replaceChildren(...withTerms(step.aside));
    say($("step"), `${position + 1} of ${lesson.steps.length}`);
    say($("next"), moving ? "Skip ›" : step.summary ? onward : `${step.action || "Next"} ›`);
    set($("next"), "data-aim", `${lesson.name} ${position} ${moving}`);
    set($("back"), "disabled", position === 0);
    each($("choices"), step.choices, () => html("button", { type: "button" }), (button, choice, number) => {
      say(button, choice);
      set(button, "data-aim", `${position} ${choice}`);
      button.onclick = () => this.predict(number);
    });
    this.show({
      remember: step.summary,
      aside: step.aside,
      back: true,
      step: true,
      "show-code": step.code !== null,
      choices: asks,
      next: !asks && (!step.summary || onward),
    });
  }

  /** Draw a plain line of text, outside a lesson, with the buttons that are set in `buttons`. */
  drawText(text, buttons = {}) {
    this.caption(text, false);
    this.verdict();
    this.show(buttons);
  }

  /** A violation stays for the rest of the run, while the picture moves on, so it comes with its time. */
  drawViolation(violation) {
    say($("violation"), violation ? `Violated at ${seconds(violation.time)}: ${violation.property}. ${violation.text}` : "");
    set($("violation"), "hidden", !violation);
  }

  caption(text, hasTerms) {
    if (text === this.text) return;
    this.text = text;
    $("caption").replaceChildren(...(hasTerms ? withTerms(text) : [text]));
  }

  verdict(question, choice) {
    set($("verdict"), "hidden", choice === undefined);
    if (choice === undefined) return;
    const right = choice === question.correct;
    set($("verdict"), "class", right ? "right" : "wrong");
    say($("verdict"), `${right ? "Correct:" : "Not quite. The answer is:"} ${question.choices[question.correct]}.`);
  }

  /** Show these elements of the card, and move the focus on if its element disappears. */
  show(visible) {
    const focused = $("lesson-step").contains(document.activeElement) ? document.activeElement : null;
    for (const id of ["remember", "aside", "return", "restore", "back", "step", "show-code", "choices", "next"]) {
      set($(id), "hidden", !visible[id]);
    }
    if (focused && (focused.closest("[hidden]") || focused.disabled)) {
      const successors = [$("next"), $("choices").firstElementChild, $("return"), $("back")];
      successors.find((button) => button && !button.closest("[hidden]"))?.focus({ preventScroll: true });
    }
  }
}
