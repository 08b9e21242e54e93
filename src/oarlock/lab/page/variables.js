// The table of a member's variables, with their names from figure 2 of the Raft paper.

import { each, html, say } from "./dom.js";
import { name, standingOf } from "./words.js";

const TERMS_SHOWN = 8; // of the log's last entries

export class Variables {
  constructor() {
    this.caption = html("caption");
    this.rows = html("tbody");
    this.table = html("table", { class: "variables", "data-part": "tools" }, this.caption, this.rows);
  }

  draw(id, state) {
    const member = state.members[id];
    say(this.caption, `Variables of ${name(id)} (${standingOf(id, state)})`);
    const newRow = () => html("tr", {}, html("th", { scope: "row" }), html("td"));
    each(this.rows, variablesOf(member), newRow, (row, [label, value]) => {
      say(row.firstElementChild, label);
      say(row.lastElementChild, String(value));
    });
  }
}

/** Return the name and value of each variable. A stopped member has only those that are persistent. */
function variablesOf(member) {
  const terms = member.log.slice(-TERMS_SHOWN).map(([term]) => term);
  const earlier = member.base > 0 || member.log.length > TERMS_SHOWN ? ["…"] : [];
  const persistent = [
    ["currentTerm", member.term],
    ["votedFor", member.vote ? name(member.vote) : "none"],
    ["log[].term", [...earlier, ...terms].join(" ") || "empty"],
  ];
  if (member.role === "stopped") return persistent;
  const volatile = [["commitIndex", member.commit], ["lastApplied", member.applied]];
  if (!member.peers.length) return [...persistent, ...volatile];
  const byPeer = (field) => member.peers.map((peer) => `${name(peer[0])}:\u00a0${peer[field]}`).join(", ");
  return [...persistent, ...volatile, ["nextIndex[]", byPeer(2)], ["matchIndex[]", byPeer(1)]];
}
