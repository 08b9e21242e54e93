// The ring: members, their election timers, links, and the messages in flight.

import { Client } from "./client.js";
import { colourOf, inkOn } from "./colours.js";
import { say, set, svg } from "./dom.js";
import { leaderOf, linkOf } from "./run.js";
import { dataText, memberName, messageName, name, roleOf } from "./words.js";

const WIDTH = 520;
const HEIGHT = 486;
const CENTRE = [WIDTH / 2, 222];
const RADII = [198, 150];
const CLIENT = [WIDTH / 2, 466];
const CROWD = 6; // members above which they are drawn smaller, and cut links fainter
const LOSS_SHOWN = 0.25; // minimum fraction of its path that a lost message travels
const GAP = 24; // between a member and a message that leaves or arrives
const LANE = 8; // sideways offset of messages, which separates the two directions

export class Ring {
  constructor(parent, requests, { choose, tapMessage }) {
    this.client = new Client(CLIENT, requests);
    this.links = svg("g");
    this.messages = svg("g");
    this.members = svg("g");
    this.picture = svg(
      "svg",
      { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "group", "aria-label": "Members and messages in flight" },
      this.links, this.client.paths, this.client.box, this.messages, this.client.labels, this.members,
    );
    parent.prepend(this.picture);
    this.choose = choose;
    this.tapMessage = tapMessage;
    this.nodes = new Map();
    this.lines = new Map();
    this.dots = new Map();
  }

  draw(run, state, time, view) {
    const ids = Object.keys(state.members).map(Number);
    const crowd = ids.join();
    if (crowd !== this.crowd) this.place(ids, crowd);
    const stale = run !== this.run || view.parts !== this.parts; // message numbers repeat between runs
    Object.assign(this, { run, parts: view.parts });
    this.client.draw(run, state, time, view, this.places, this.radius + 58);
    const leader = state.members[leaderOf(state)];
    const group = leader && [...leader.voters, ...leader.outgoing, ...leader.learners];
    for (const id of ids) this.drawMember(id, state.members[id], !group || group.includes(id), time, view);
    for (const line of this.lines.values()) this.drawLink(line, state);
    for (const [id, dot] of this.dots) {
      if (stale || !state.flying.has(id)) {
        dot.remove();
        this.dots.delete(id);
      }
    }
    for (const message of state.flying.values()) {
      if (view.parts.has("messages") || commandIn(message)) this.drawMessage(message, time, view);
    }
  }

  /** Lay out the members on the ring, and draw a link between each pair. */
  place(ids, crowd) {
    this.crowd = crowd;
    const crowded = ids.length > CROWD;
    this.radius = crowded ? 31 : 38;
    set(this.picture, "class", crowded ? "crowded" : null);
    this.places = new Map(
      ids.map((id, order) => {
        // No member is at the bottom centre, where the client's requests enter the ring.
        const angle = ((order - (ids.length % 2 ? 0 : 0.5)) / ids.length) * 2 * Math.PI - Math.PI / 2;
        const [x, y] = ids.length > 1 ? [RADII[0] * Math.cos(angle), RADII[1] * Math.sin(angle)] : [0, 0];
        return [id, [CENTRE[0] + x, CENTRE[1] + y]];
      }),
    );
    for (const map of [this.nodes, this.lines, this.dots]) {
      for (const element of map.values()) (element.whole ?? element).remove();
      map.clear();
    }
    for (const id of ids) {
      this.nodes.set(id, this.newMember(id));
      for (const other of ids.filter((each) => each > id)) {
        const [[x1, y1], [x2, y2]] = [this.places.get(id), this.places.get(other)];
        const line = svg("line", { x1, y1, x2, y2 });
        const mark = svg("text", { x: (x1 + x2) / 2, y: (y1 + y2) / 2 + 6, class: "cross" });
        const whole = svg("g", { class: "link" }, line, mark);
        this.links.append(whole);
        this.lines.set(`${id}-${other}`, { whole, mark, one: id, other });
      }
    }
  }

  newMember(id) {
    const [x, y] = this.places.get(id);
    const act = () => this.choose(id);
    const node = memberParts(this.radius, y < CENTRE[1] + 10);
    node.whole = svg(
      "g",
      { role: "button", tabindex: 0, transform: `translate(${x} ${y})`, onclick: act, onkeydown: pressed(act) },
      ...Object.values(node),
    );
    say(node.title, name(id));
    this.members.append(node.whole);
    return node;
  }

  drawMember(id, member, belongs, time, view) {
    const node = this.nodes.get(id);
    const wait = member.due - member.dueSince;
    const { parts } = view;
    wind(node.timer, wait > 0 && parts.has("timers") ? Math.max(0, Math.min(1, (member.due - time) / wait)) : 0);
    const shown = [member, belongs, view.member, view.marks, parts];
    if (node.shown?.every((each, place) => each === shown[place])) return;
    node.shown = shown;
    const plain = !parts.has("roles"); // the opening lesson shows only servers and their data
    const role = plain && member.role !== "stopped" ? "" : roleOf(id, member);
    colour(node, role, parts.has("terms") ? member.term : 1);
    say(node.term, plain ? dataText(member) : parts.has("terms") ? `term ${member.term}` : "");
    set(node.title, "y", node.term.textContent ? -3 : 7);
    set(node.track, "display", parts.has("timers") ? null : "none");
    set(node.whole, "class", `member ${role}${view.marks.includes(name(id)) ? " marked" : ""}`);
    const label = plain ? [name(id), role || dataText(member)].filter(Boolean).join(", ") : memberName(id, member);
    set(node.whole, "aria-label", `${label}${belongs ? "" : ", not in the cluster"}`);
    set(node.whole, "aria-pressed", String(view.member === id && parts.has("actions")));
    const where = belongs ? role : "not in the cluster";
    say(node.role, `${role === "leader" ? "★ " : ""}${where}${member.slow_disk ? ", slow disk" : ""}`);
  }

  drawLink({ whole, mark, one, other }, state) {
    const condition = linkOf(state, one, other);
    set(whole, "class", `link ${condition}`);
    say(mark, { cut: "✕", slow: "slow", fine: "" }[condition]);
  }

  drawMessage(message, time, view) {
    let dot = this.dots.get(message.id);
    const [from, to] = [this.places.get(message.from), this.places.get(message.to)];
    if (!from || !to) return;
    if (!dot) {
      dot = this.newMessage(message, view.parts);
      this.dots.set(message.id, dot);
      this.messages.append(dot);
    }
    const way = (when) => (when - message.sent) / (message.arrival - message.sent || 1);
    const flown = view.still ? 0.5 : way(time);
    const part = message.lost ? Math.max(LOSS_SHOWN, way(message.lost.time)) : flown;
    const [dx, dy] = [to[0] - from[0], to[1] - from[1]];
    const length = Math.hypot(dx, dy);
    const at = (this.radius + GAP + part * (length - 2 * (this.radius + GAP))) / length;
    const x = from[0] + dx * at - (dy / length) * LANE;
    const y = from[1] + dy * at + (dx / length) * LANE;
    dot.setAttribute("transform", `translate(${x.toFixed(1)} ${y.toFixed(1)})`);
    // During playback, a message is gone before the tab key could reach it.
    set(dot, "tabindex", view.playing ? -1 : 0);
    set(dot, "class", [
      "message",
      message.lost && "lost",
      view.message === message.id && "chosen",
    ].filter(Boolean).join(" "));
    set(dot, "aria-label", messageName(message) + (message.lost ? `, lost: ${message.lost.why}` : ""));
    if (message.lost && dot.lastChild.textContent !== "✕") dot.append(svg("text", { class: "cross", y: 6 }, "✕"));
  }

  newMessage(message, parts) {
    const act = () => this.tapMessage(message.id);
    return svg("g", { role: "button", onclick: act, onkeydown: pressed(act) }, ...messagePicture(message, parts));
  }
}

/** Return the elements of a member, around the origin. */
function memberParts(r, labelAbove) {
  return {
    halo: svg("circle", { r: r + 11, class: "halo" }),
    track: svg("circle", { r: r + 6, class: "track" }),
    timer: svg("circle", { r: r + 6, class: "timer", pathLength: 1, transform: "rotate(-90)" }),
    body: svg("circle", { r, class: "body" }),
    title: svg("text", { y: -3, class: "title" }),
    term: svg("text", { y: 16, class: "term" }),
    role: svg("text", { y: labelAbove ? -r - 18 : r + 28, class: "role" }),
  };
}

function wind(timer, left) {
  set(timer, "stroke-dasharray", `${left.toFixed(3)} 1`);
  set(timer, "visibility", left ? null : "hidden");
}

function colour(node, role, term) {
  const up = role !== "stopped";
  set(node.body, "fill", up ? colourOf(term) : null);
  for (const text of [node.title, node.term]) set(text, "fill", up ? inkOn(term) : null);
}

/** Return a picture of a member for the legend. */
export function memberPicture(role, term, left = 0) {
  const parts = memberParts(38, true);
  colour(parts, role, term);
  say(parts.term, `term ${term}`);
  wind(parts.timer, left);
  return svg("g", { class: `member ${role}` }, ...Object.values(parts));
}

/** Return the elements that show a message, around the origin. */
export function messagePicture(message, parts) {
  const [shape, sign] = looks(message, parts);
  const term = parts.has("terms") ? (message.fields.term ?? 0) : 1;
  const size = sign ? 11 : 5;
  const width = Math.max(2 * size, 8 * sign.length + 10);
  const colours = { fill: shape === "ring" ? "none" : colourOf(term), stroke: colourOf(term) };
  return [
    svg("circle", { r: 14, class: "reach" }),
    shape === "square"
      ? svg("rect", { x: -width / 2, y: -size, width, height: 2 * size, rx: 3, ...colours })
      : svg("circle", { r: size, ...colours }),
    svg("text", { y: 5, fill: inkOn(term) }, sign),
  ];
}

/** Return the text of a message's only entry, if that is a short command. */
function commandIn({ fields }) {
  const text = fields.entries?.length === 1 ? fields.entries[0][2] : "";
  return text.includes("=") && text.length <= 6 ? text : "";
}

function entriesSign(entries) {
  return entries.length === 1 && entries[0][2] === "no-op" ? "no-op" : `×${entries.length}`;
}

/** Return a message's shape and sign. Entries look like heartbeats until a lesson has introduced the log. */
function looks(message, parts) {
  const { type, fields } = message;
  switch (type) {
    case "AppendEntries":
      if (commandIn(message)) return ["square", commandIn(message)];
      return fields.entries?.length && parts.has("logs") ? ["square", entriesSign(fields.entries)] : ["dot", ""];
    case "AppendEntriesReply":
      return fields.success === false ? ["dot", "✕"] : ["ring", ""];
    case "RequestVote":
    case "PreVote":
      return ["dot", "?"];
    case "RequestVoteReply":
    case "PreVoteReply":
      return ["dot", fields.granted ? "✓" : "✕"];
    case "InstallSnapshot":
    case "Snapshot":
      return ["square", "S"];
    case "TimeoutNow":
      return ["dot", "!"];
    default:
      return ["ring", ""];
  }
}

/** Return a key listener that makes an SVG element act as a button. */
function pressed(act) {
  return (event) => {
    if (event.key !== "Enter" && event.key !== " ") return;
    event.preventDefault();
    event.stopPropagation();
    act();
  };
}
