// The page's one rule: a click reaches the control at which it was aimed, or none.
//
// Every change of the page goes through `steadily`. That keeps the control under the pointer in its place, and notes the
// controls that have moved nonetheless. A click that only hits one of those because of the change is refused.

import { html, say } from "./dom.js";

const CONTROLS = "a, button, summary";
const REACTION = 700; // milliseconds in which nobody can react to a change, which is longer than a double click
const SHOWN = 4000; // milliseconds for which a refusal stays on the page

/** Says why a click has had no effect. */
export const refusal = html("p", { id: "refusal", role: "status" });

const recent = new Set(); // for each change in the last REACTION: by how much it has moved each control
let pointer = null; // where the mouse rests, or null after a touch or typing
let pressed = null; // the control that was clicked last, until the pointer leaves it
let intruder = null; // the control that has taken the place of another one under the resting pointer
let room = 0; // pixels above the page, which stand in for scrolling beyond its top
let refusalTimer = null;

/** Change the page, and keep `anchor` where it is on the screen. */
export function steadily(change, anchor = aimedAt()) {
  const [before, pointed] = [places(), controlAt(pointer)];
  document.body.style.overflowAnchor = anchor ? "none" : ""; // The browser would keep another element in place.
  if (!anchor) makeRoom(0, 0);
  keepFocus(change);
  if (before.has(anchor) && isShown(anchor)) scrollPage(anchor.getClientRects()[0].y - before.get(anchor).y);

  const moves = movesSince(before);
  recent.add(moves);
  setTimeout(() => recent.delete(moves), REACTION);
  // Whoever has pressed a control expects it to go away.
  if (pointed && pointed !== pressed && pointed !== controlAt(pointer)) intruder = controlAt(pointer);
}

/** Scroll to an element and focus it, once the current change is complete. */
export function reveal(element) {
  const show = () => {
    element.focus({ preventScroll: true });
    element.scrollIntoView({ block: "nearest" });
  };
  queueMicrotask(() => steadily(show, null));
}

/** Return the control under the pointer. A finger gives no such hint, so take the first action on a scrolled page. */
function aimedAt() {
  const isScrolled = document.querySelector("header").getBoundingClientRect().bottom < 0;
  return controlAt(pointer) ?? (isScrolled ? [...document.querySelectorAll(".act")].find(isInView) : null);
}

function controlAt(point) {
  return (point && document.elementFromPoint(point.x, point.y)?.closest(CONTROLS)) ?? null;
}

function isShown(element) {
  return element.getClientRects().length > 0;
}

function isInView(element) {
  const { top, bottom } = element.getBoundingClientRect();
  return isShown(element) && top >= 0 && bottom <= innerHeight;
}

/** Return where each control is on the screen, and whether a dialog or a message covers it. */
function places() {
  const place = (control) => {
    const { x, y, width, height } = control.getClientRects()[0];
    const topmost = document.elementFromPoint(x + width / 2, y + height / 2);
    return [control, { x, y, isCovered: topmost !== null && !control.contains(topmost) }];
  };
  return new Map([...document.querySelectorAll(CONTROLS)].filter(isShown).map(place));
}

/** Return by how much the controls have moved. One that could not be seen before has come from infinitely far. */
function movesSince(before) {
  const moves = new Map();
  for (const [control, now] of places()) {
    const old = before.get(control);
    if (!old || (old.isCovered && !now.isCovered)) moves.set(control, { x: Infinity, y: Infinity });
    else if (old.x !== now.x || old.y !== now.y) moves.set(control, { x: now.x - old.x, y: now.y - old.y });
  }
  return moves;
}

/** Scroll down or up by some pixels, if necessary beyond an end of the page. */
function scrollPage(distance) {
  if (Math.abs(distance) < 1) return;
  const wanted = Math.round(scrollY - room + distance);
  makeRoom(Math.max(0, -wanted), wanted > 0 ? wanted + innerHeight : 0);
  scrollTo(scrollX, Math.max(0, wanted));
}

function makeRoom(above, height) {
  room = above;
  Object.assign(document.body.style, { paddingTop: `${above}px`, minHeight: `${height}px` });
}

/** Change the page. If the focused element goes away, the focus passes to the nearest row, or else to the section. */
function keepFocus(change) {
  const focused = document.activeElement;
  const row = focused.closest("li, tr");
  const rows = row ? [...row.parentElement.children] : [];
  const place = rows.indexOf(row);
  // The next row's button does not get the focus, because a key that is held down would press it.
  const heirs = [focused, ...rows.slice(place + 1), ...rows.slice(0, place).reverse(), focused.closest("section")];
  const canHaveFocus = (element) => element && element !== document.body && isShown(element);
  change();
  const heir = canHaveFocus(document.activeElement) ? null : heirs.find(canHaveFocus);
  if (heir && heir !== focused) heir.tabIndex = -1;
  heir?.focus({ preventScroll: true });
}

/** Whether a click would also have hit its control without the recent changes. */
function wasAimedAt(control, { clientX, clientY }) {
  const { left, right, top, bottom } = control.getBoundingClientRect();
  const hits = ({ x, y }) => clientX + x >= left && clientX + x <= right && clientY + y >= top && clientY + y <= bottom;
  return control !== intruder && [...recent].every((moves) => !moves.has(control) || hits(moves.get(control)));
}

function checkClick(event) {
  const control = event.target.closest(CONTROLS);
  if (!control || event.detail === 0) return; // The keyboard's focus moves with its control.
  const isAimed = wasAimedAt(control, event);
  intruder = null;
  clearTimeout(refusalTimer);
  // The second click of a double click needs no explanation.
  say(refusal, isAimed || event.detail > 1 ? "" : "The page has just changed there, so that click did nothing.");
  refusalTimer = setTimeout(() => say(refusal, ""), SHOWN);
  if (isAimed) {
    pressed = control;
  } else {
    event.preventDefault();
    event.stopPropagation();
  }
}

function follow(point) {
  pointer = point;
  const pointed = controlAt(pointer);
  if (pointed !== intruder) intruder = null;
  if (pointed !== pressed) pressed = null;
}

addEventListener("click", checkClick, { capture: true });
for (const kind of ["pointermove", "pointerdown"]) {
  addEventListener(kind, (event) => follow(event.pointerType === "touch" ? null : { x: event.clientX, y: event.clientY }));
}
addEventListener("input", () => follow(null));
document.documentElement.addEventListener("pointerleave", () => follow(null));
