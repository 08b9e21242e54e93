// The dialogs: the legend, the link to this moment, and the rules that can be disabled.

import { html, svg } from "./dom.js";
import { PARTS } from "./lesson.js";
import { paint } from "./logs.js";
import { memberPicture, messagePicture } from "./ring.js";

const KEYS = [
  ["space", "play or pause"],
  ["← →", "one moment back or forward"],
  ["shift ← →", "one step of the lesson"],
  ["home end", "the start or end of the run"],
  ["1 … 9", "select a member"],
  ["tab", "go to a member, or to a link of the selected member"],
  ["enter", "open a member's actions; cut or restore a link"],
  ["esc", "close a member's actions"],
  ["↑ ↓", "move in the actions, the logs and the events"],
  ["?", "this legend"],
];

function legend() {
  const picture = (kind, ...content) => svg("svg", { viewBox: "-38 -22 76 44", class: kind }, ...content);
  const member = (...looks) => picture("", svg("g", { transform: "scale(0.42)" }, memberPicture(...looks)));
  const message = (type, fields) => picture("message", ...messagePicture({ type, fields: { term: 2, ...fields } }, PARTS));
  const entry = (kind) => {
    const sample = html("span", {}, "x=1");
    paint(sample, 2);
    return html("div", { class: kind }, sample);
  };
  return [
    [member("leader", 2), "the leader; the colour and the number are its term"],
    [member("follower", 2, 0.7), "a follower; when the arc of its election timer runs out, it starts a pre-vote"],
    [member("stopped", 2), "a stopped member: only its disk remains"],
    [member("outside", 2), "a member that is not in the cluster, and counts for no majority"],
    [message("AppendEntries", { entries: [[3, 2, "x=1"]] }), "AppendEntries, with its command or the number of its entries"],
    [message("Propose", { commands: ["x=1"] }), "a command that a follower forwards to the leader"],
    [message("AppendEntries", {}), "a heartbeat"],
    [message("AppendEntriesReply", { success: true }), "an acknowledgement or another reply"],
    [message("AppendEntriesReply", { success: false }), "a rejection of AppendEntries"],
    [message("PreVote", {}), "a request for a pre-vote; the replies are outlined too"],
    [message("RequestVote", {}), "RequestVote; the replies are filled too"],
    [picture("lost", svg("text", { class: "cross", x: -8, y: 7 }, "✕")), "a cut link, or a lost message; select a link to cut or restore it"],
    [message("InstallSnapshot", {}), "a snapshot, or the offer of one"],
    [message("TimeoutNow", {}), "TimeoutNow, which transfers leadership"],
    [entry("volatile"), "an entry that is not yet on this member's disk"],
    [entry(""), "an entry on disk, not known to be committed"],
    [entry("committed commit"), "a committed entry; the bar is this member's commit index"],
    [html("div", {}, "▤"), "an entry that compaction has discarded; “snapshot” marks the last one that the snapshot covers"],
    [html("div", {}, html("small", {}, "match")), "match_index: the last entry that this member has acknowledged to the leader"],
    [html("div", {}, html("small", {}, "next")), "next_index: the next entry that the leader will send to this member"],
  ];
}

export function openHelp(dialog) {
  const table = (rows) => html("dl", {}, ...rows.map(([sign, text]) => html("div", {}, html("dt", {}, sign), html("dd", {}, text))));
  const keys = KEYS.map(([key, text]) => [html("kbd", {}, key), text]);
  open(dialog, "Legend", table(legend()), html("h3", {}, "Keys"), table(keys));
}

export function openLink(dialog, link, isExercise) {
  const field = html("input", { value: link, readonly: true, "aria-label": "link", class: "wide" });
  const copy = html("button", { type: "button", class: "chief", onclick: async () => {
    field.select();
    // The clipboard is only available over HTTPS and on localhost.
    const copied = await navigator.clipboard?.writeText(link).then(() => true, () => false);
    copy.textContent = copied ? "copied" : "press Ctrl-C to copy";
  } }, "copy");
  if (isExercise) {
    open(dialog, "A link to the exercises", html("p", {}, "The link contains none of your code."), field, copy);
    return;
  }
  open(dialog, "A link to this moment", html("p", {}, "The part from # on contains the whole run. It works on the lab's site and with ", html("code", {}, "oarlock lab"), "."), field, copy);
}

/** List the rules. `take` receives the names of those to disable, and `show` a rule whose example to open. */
export function openRules(dialog, rules, without, take, show) {
  const rows = rules.map((rule) => {
    const box = html("input", { type: "checkbox", value: rule.name, checked: without.includes(rule.name) });
    const label = html("label", {}, box, html("span", {}, rule.sentence), html("small", {}, `${rule.promise}, § ${rule.section}`));
    const example = html("button", { type: "button", "aria-label": `example without the rule: ${rule.sentence}` }, "example");
    example.onclick = () => {
      dialog.close();
      show(rule);
    };
    return html("div", {}, label, example);
  });
  const apply = html("button", { type: "button", class: "chief" }, "replay without these rules");
  apply.onclick = () => {
    dialog.close();
    take([...dialog.querySelectorAll("input:checked")].map((box) => box.value));
  };
  const text = "Each rule upholds a property. Select the rules to disable, or open an example of what goes wrong.";
  open(dialog, "Disable a rule", html("p", {}, text), html("div", { class: "choice" }, ...rows), apply);
}

function open(dialog, title, ...content) {
  const close = html("button", { type: "button", onclick: () => dialog.close() }, "close");
  dialog.replaceChildren(html("h2", { id: "dialog-title" }, title), ...content, close);
  dialog.showModal();
  dialog.scrollTop = 0; // focusing the close button has scrolled to the end
}
