// A plain text area for Python, with line numbers and indentation. It keeps its text in this browser.

import { each, html, say, set } from "./dom.js";
import { CODE, keep, kept } from "./kept.js";

const INDENT = "    ";
const HEAD = /^def [^)]*\)[^:\n]*: *(#.*)?\n(\s*"""[^]*?""".*\n)?( *\n)*(?= +\S)/; // a signature and its docstring

const $ = (id) => document.getElementById(id);

export class Editor {
  /** `submit` is called for Ctrl-Enter, and `unsaved` when the browser refuses to store the text. */
  constructor(initial, { submit, unsaved }) {
    Object.assign(this, { submit, unsaved, area: $("source"), blamed: null, leaving: false });
    this.area.value = kept(CODE) ?? initial;
    this.area.setSelectionRange(0, 0);
    this.area.addEventListener("input", () => this.changed());
    this.area.addEventListener("keydown", (event) => this.key(event));
    // Follow other tabs, so that an old copy in this one cannot overwrite the work done there.
    addEventListener("storage", ({ key, newValue }) => {
      if (key !== CODE || newValue === null) return;
      this.area.value = newValue;
      this.blame(null);
    });
    this.draw();
  }

  get text() {
    return this.area.value;
  }

  /** Replace the whole text, in a way that Ctrl-Z can undo. */
  replace(text) {
    this.area.focus();
    this.area.select();
    this.insert(text);
    this.reveal(1);
  }

  /** Highlight a line until the next edit. Null highlights none. */
  blame(line) {
    this.blamed = line;
    this.draw();
  }

  /** Scroll to a line. */
  reveal(line) {
    const row = $("listing").children[line - 1];
    if (row) $("editor").scrollTop = row.offsetTop - 8;
  }

  /** Scroll to a line, unless it is visible. */
  revealIfHidden(line) {
    const top = $("listing").children[line - 1]?.offsetTop - $("editor").scrollTop;
    if (top < 0 || top > $("editor").clientHeight - 20) this.reveal(Math.max(1, line - 5));
  }

  /** Put the cursor at the end of a line. */
  edit(line) {
    const end = this.text.split("\n").slice(0, line).join("\n").length;
    this.area.setSelectionRange(end, end);
    this.area.focus({ preventScroll: true });
    this.reveal(Math.max(1, line - 3));
    $("listing").children[line - 1]?.scrollIntoView({ block: "nearest" });
  }

  /** Return the number of the line on which a function is defined, or 0. */
  lineOf(name) {
    return this.text.split("\n").findLastIndex((line) => line.startsWith(`def ${name}(`)) + 1;
  }

  /** Return the first line of a function's code if the function is defined on this line, and otherwise the line itself. */
  skipHead(line) {
    const head = this.text.split("\n").slice(line - 1).join("\n").match(HEAD)?.[0] ?? "";
    return line + head.split("\n").length - 1;
  }

  changed() {
    this.blame(null);
    this.area.scrollTop = 0; // the listing has grown, so the text area need not scroll by itself
    if (!keep(CODE, this.text)) this.unsaved();
  }

  key(event) {
    const { leaving } = this;
    if (event.key !== "Shift") this.leaving = event.key === "Escape";
    if (event.isComposing) return;
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) this.submit();
    else if (event.key === "Enter") this.newLine();
    else if (event.key === "Tab" && !leaving) this.indent(event.shiftKey);
    else if (event.key === "Backspace" && /^( {4})+$/.test(this.beforeCursor) && !this.hasSelection) this.indent(true);
    else return;
    event.preventDefault();
  }

  get hasSelection() {
    return this.area.selectionStart !== this.area.selectionEnd;
  }

  /** The part of the cursor's line that precedes the cursor. */
  get beforeCursor() {
    return this.text.slice(0, this.area.selectionStart).split("\n").at(-1);
  }

  newLine() {
    const line = this.beforeCursor;
    this.insert(`\n${line.match(/^ */)[0]}${line.trimEnd().endsWith(":") ? INDENT : ""}`);
    const row = $("listing").children[this.text.slice(0, this.area.selectionStart).split("\n").length - 1];
    row.scrollIntoView({ block: "nearest" });
  }

  /** Indent the selected lines by one level more, or by one level less. */
  indent(less) {
    const { area, hasSelection } = this;
    if (!less && !hasSelection) return this.insert(INDENT);
    const start = area.selectionStart - this.beforeCursor.length;
    const lines = this.text.slice(start, area.selectionEnd);
    const changed = less ? lines.replace(/^ {1,4}/gm, "") : lines.replace(/^(?=.)/gm, INDENT);
    if (changed === lines) return;
    area.selectionStart = start;
    this.insert(changed);
    if (hasSelection) area.selectionStart = start;
  }

  insert(text) {
    // This is the only way to change a text area that keeps its undo history.
    document.execCommand(text ? "insertText" : "delete", false, text);
  }

  draw() {
    let inDocstring = false;
    each($("listing"), this.text.split("\n"), () => html("div"), (row, line, place) => {
      const quotes = line.split('"""').length - 1;
      const isProse = inDocstring || quotes > 0 || line.trimStart().startsWith("#");
      if (quotes % 2) inDocstring = !inDocstring;
      const kind = isProse ? "prose" : line.startsWith("def ") ? "definition" : "";
      say(row, line);
      set(row, "class", place + 1 === this.blamed ? `${kind} blamed` : kind);
    });
  }
}
