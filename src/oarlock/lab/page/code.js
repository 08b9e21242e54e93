// The code behind an event: the rule of Figure 2, and the lines of the core that ran. See `oarlock.lab.code`.

import { html } from "./dom.js";

export class Code {
  constructor(parent) {
    this.parent = parent;
    this.clear();
  }

  clear() {
    this.explain("Select an event to see the code that decided it.");
  }

  /** Show a sentence instead of code. */
  explain(text) {
    this.parent.replaceChildren(html("p", { class: "quiet" }, text));
  }

  draw(sentence, { rule, calls }, functions) {
    const listings = (decides) =>
      calls.filter((call) => call.decides === decides).map((call) => listing(call, functions[call.function]));
    const others = listings(false);
    this.parent.replaceChildren(
      html("h2", {}, sentence),
      html("p", { class: "rule" }, html("b", {}, `${rule[0]}. `), rule[1]),
      html("p", { class: "quiet" }, "The highlighted lines ran. ▶ marks how far each function got."),
      ...listings(true),
      ...(others.length ? [html("h3", {}, "The rest of the call stack"), ...others] : []),
    );
    this.parent.scrollTop = 0;
  }
}

function listing({ lines, last, decides }, { name, file, line, source, patched }) {
  const rows = source.map((text, offset) =>
    html(
      lines.includes(offset) && offset ? "mark" : "span",
      { "data-line": `${offset === last ? "▶ " : ""}${patched ? "" : line + offset}` },
      `${text}\n`,
    ),
  );
  const where = html("small", {}, patched ? `${file}, patched to disable a rule` : file);
  return html("details", { open: decides }, html("summary", {}, html("code", {}, name), " ", where), html("pre", {}, ...rows));
}
