// The page's rule for clicks: one does not count if its place has only just shown another control.
//
// A control is known by its label. If the label says too little, or changes while the control still does the same,
// `data-aim` on the control or around it takes the label's place.

const REACTION = 500; // milliseconds in which a reader cannot yet have noticed a change and held back
const SAME_PLACE = 20; // pixels between the two taps of a double tap
const MOVING = "button, #ring .message:not(.heartbeats, .lost)"; // the controls that playback can move or replace

export class Aim {
  constructor() {
    this.last = null; // the last click that counted: its place, what is there now, and when that came
    this.shown = new Map(); // the place and meaning of each control
    this.vacated = []; // the places from which playback has just taken a control
    this.observer = new MutationObserver(() => this.look());
    this.observer.observe(document.body, { subtree: true, childList: true, attributes: true });
    for (const type of ["scroll", "resize"]) addEventListener(type, () => this.look(), { capture: true });
    addEventListener("click", (event) => this.judge(event), { capture: true });
  }

  /** Note a change that the reader has caused. It can only mislead a further click in the same place. */
  look() {
    this.shown = new Map([...document.querySelectorAll(MOVING)].map((control) => [control, describe(control)]));
    const { last } = this;
    const meaning = last && meaningOf(document.elementFromPoint(last.x, last.y));
    if (last && meaning !== last.meaning) Object.assign(last, { meaning, time: performance.now() });
  }

  /** Note the changes of a frame of playback. They can mislead a click anywhere, because it may be on its way. */
  lookAfterFrame() {
    const before = this.shown;
    const time = performance.now();
    this.observer.takeRecords();
    this.look();
    this.vacated = this.vacated.filter((place) => time - place.time < REACTION);
    for (const [control, was] of before) {
      const is = this.shown.get(control);
      const stays = is && is.meaning === was.meaning && is.box.x === was.box.x && is.box.y === was.box.y;
      if (!stays && was.box.width) this.vacated.push({ ...was, control, time });
    }
  }

  judge(event) {
    if (!event.detail) return; // a key is not aimed at a place
    const { clientX: x, clientY: y, target, timeStamp } = event;
    const { meaning, panel } = describe(target);
    const isRecent = ({ time }) => timeStamp - time < REACTION;
    const wasHere = ({ box }) => box.left <= x && x <= box.right && box.top <= y && y <= box.bottom;
    const repeats = this.last && isRecent(this.last) && Math.hypot(x - this.last.x, y - this.last.y) < SAME_PLACE;
    const missed = this.vacated.findLast((was) => isRecent(was) && wasHere(was) && was.panel === panel && was.meaning !== meaning);
    if (!repeats && !missed) {
      this.last = { x, y, meaning, time: -Infinity };
      return;
    }
    event.preventDefault();
    event.stopPropagation();
    // A finger lags behind a message in flight. Selecting one does no harm, so it still gets the click.
    if (missed?.control.matches(".message")) (target.closest(".message") ?? missed.control).dispatchEvent(new MouseEvent("click"));
  }
}

/** The panel tells a control from those that are scrolled away or covered, and have the same coordinates. */
function describe(element) {
  return { meaning: meaningOf(element), box: element.getBoundingClientRect(), panel: element.closest("svg, section") };
}

function meaningOf(element) {
  const control = element?.closest("[data-aim]") ?? element?.closest("button, [role=button]");
  return control ? `${control.dataset.aim ?? control.ariaLabel ?? control.textContent} ${control.ariaExpanded}` : null;
}
