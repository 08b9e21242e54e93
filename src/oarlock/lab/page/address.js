// The page's address. The part from # on says what is shown, so that links, reloads and the browser's Back lead there.

const WRITES_MAX = 3; // per second. Browsers refuse to change the address as often as a dragged timeline would.

let writes = 0; // within the last second
let postponed = null; // the fragment that waits for its turn

/** Return the fragment for a step of a lesson, for a run, or for both: a run that has branched off from a step. */
export function toFragment({ exercises, lesson, step, everything, seed, commands, until, time }) {
  if (exercises) return "#exercises"; // a link never carries code, and the run makes no sense without it
  const words = new URLSearchParams();
  if (lesson) words.set("lesson", lesson);
  if (step !== undefined) words.set("step", step + 1);
  if (everything) words.set("controls", "all");
  if (commands) words.set("seed", seed);
  for (const [when, text] of commands ?? []) words.append("do", `${when} ${text}`);
  if (until !== undefined) words.set("until", until);
  if (time !== undefined) words.set("t", time.toFixed(3));
  return `#${words}`;
}

/** The reverse of `toFragment`. What the fragment does not mention is undefined. */
export function fromFragment(fragment) {
  const words = new URLSearchParams(fragment.slice(1));
  const number = (key, offset = 0) => (words.has(key) ? Math.max(0, Number(words.get(key)) - offset || 0) : undefined);
  const commands = words.getAll("do").map((line) => {
    const space = line.indexOf(" ");
    return [Number(line.slice(0, space)), line.slice(space + 1)];
  });
  return {
    exercises: words.has("exercises"),
    lesson: words.get("lesson") ?? undefined,
    step: number("step", 1),
    everything: words.get("controls") === "all",
    seed: Number(words.get("seed")) || 0,
    commands: commands.length ? commands : undefined,
    lacksCommands: words.has("seed") && !commands.length,
    until: number("until"),
    time: number("t"),
  };
}

/** Change the current entry of the browser's history. */
export function replaceAddress(address) {
  postponed = toFragment(address);
  if (writes < WRITES_MAX) write();
}

/** Add an entry to the browser's history, so that Back returns to the current one. */
export function pushAddress(address) {
  write();
  history.pushState(null, "", toFragment(address));
}

/** Call `open` with each address that the reader types, or goes back or forward to. */
export function followAddress(open) {
  addEventListener("hashchange", ({ newURL }) => {
    postponed = null; // it was meant for the entry that the reader has left
    open(fromFragment(new URL(newURL).hash));
  });
}

function write() {
  if (postponed !== null && postponed !== location.hash) {
    history.replaceState(null, "", postponed);
    writes++;
    setTimeout(() => {
      writes--;
      write();
    }, 1000);
  }
  postponed = null;
}
