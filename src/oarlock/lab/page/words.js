// Text descriptions of members, messages and entries.

import { entryAt, lastIndex } from "./run.js";

export const name = (id) => `n${id}`;

export function list(words) {
  return words.length < 2 ? words.join("") : `${words.slice(0, -1).join(", ")} and ${words.at(-1)}`;
}

export function seconds(time) {
  return `${time.toFixed(time < 100 ? 2 : 1)} s`;
}

/** Return the accessible name of a member's button. */
export function memberName(id, member) {
  return `${name(id)}, ${roleOf(id, member)} in term ${member.term}, log to ${lastIndex(member)}, committed ${member.commit}`;
}

/** Return a member's role. A learner is a follower that does not vote. */
export function roleOf(id, member) {
  return member.role === "follower" && member.learners.includes(Number(id)) ? "learner" : member.role;
}

/** Describe a member's state and what it is waiting for. */
export function memberSentences(id, state, time) {
  const member = state.members[id];
  const me = name(id);
  const last = lastIndex(member);
  if (member.role === "stopped") {
    return `${me} is stopped. Its disk holds term ${member.term} and the log up to index ${last}.`;
  }
  const parts = [position(me, id, member)];
  parts.push(last ? `Its log ends at index ${last}, and is committed up to ${member.commit}.` : "Its log is empty.");
  if (dataText(member)) parts.push(`Its state machine has ${dataText(member)}.`);
  if (member.stored < last) parts.push(`Only the entries up to ${member.stored} are on its disk.`);
  const behind = member.peers.filter(([, match]) => match < last).map(([peer]) => name(peer));
  if (behind.length) parts.push(`${list(behind)} ${behind.length > 1 ? "have" : "has"} not acknowledged the last entry.`);
  if (member.transfer) parts.push(`It is transferring leadership to ${name(member.transfer)}.`);
  if (member.due > time) parts.push(`${WAITS[member.role] ?? WAITS.follower} ${(member.due - time).toFixed(1)} s.`);
  return parts.join(" ");
}

const WAITS = {
  follower: "Unless it hears from a leader, it tries to get elected in",
  "pre-candidate": "It tries again in",
  candidate: "It tries again in",
};

function position(me, id, { role, term, leader, vote, votes, learners }) {
  const granted = votes.filter(([, yes]) => yes).map(([voter]) => name(voter));
  switch (role) {
    case "leader":
      return `${me} leads term ${term}.`;
    case "candidate":
      return `${me} is a candidate in term ${term}. Votes: ${list(granted) || "none yet"}.`;
    case "pre-candidate":
      return `${me} holds a pre-vote for term ${term + 1}. In favour: ${list(granted) || "none yet"}.`;
    default:
      if (learners.includes(Number(id))) return `${me} is a learner in term ${term}: it receives the log but does not vote.`;
      if (leader) return `${me} follows ${name(leader)} in term ${term}.`;
      return `${me} has no known leader in term ${term}${vote ? `, and voted for ${name(vote)}` : ""}.`;
  }
}

const SHORT = {
  AppendEntriesReply: (fields) => (fields.success ? "acknowledges" : "rejects the entries"),
  RequestVote: () => "requests a vote",
  PreVote: () => "requests a pre-vote",
  InstallSnapshot: () => "offers a snapshot",
  InstallSnapshotReply: () => "receives the snapshot",
  TimeoutNow: () => "transfers leadership: campaign now",
  Ping: () => "pings",
  ReadIndex: () => "requests a read index",
  ReadIndexReply: () => "returns a read index",
  Propose: () => "forwards a command",
};

/** Return what a message does, in a few words. */
export function messageVerb({ type, fields }) {
  if (type === "AppendEntries") {
    const entries = fields.entries ?? [];
    return entries.length ? `sends ${entries.map((entry) => entry[2]).join(", ")}` : "sends a heartbeat";
  }
  if (type === "RequestVoteReply" || type === "PreVoteReply") {
    return fields.granted ? (type === "PreVoteReply" ? "would vote for it" : "votes for it") : "denies its vote";
  }
  return SHORT[type]?.(fields) ?? type;
}

export function messageName(message) {
  return `${name(message.from)} to ${name(message.to)}: ${messageVerb(message)}`;
}

/** Return a message's fields as one line, without the empty ones. */
export function messageFields(fields) {
  return Object.entries(fields)
    .filter(([, value]) => value !== 0 && value !== "" && value?.length !== 0)
    .map(([key, value]) => `${key} ${typeof value === "object" && value !== null ? JSON.stringify(value) : value}`)
    .join(", ");
}

/** Describe a client request and its outcome. */
export function requestSentence(request, withReason) {
  const { member, text, outcome } = request;
  if (member === undefined) return `${text} → ${outcome ?? "waiting"}`;
  const result = outcome === null ? "waiting" : withReason && outcome.includes(":") ? outcome : responseLabel(request);
  return `Client to ${member ? name(member) : "the cluster"}: ${requestLabel(request)} → ${result}`;
}

export function requestLabel({ text }) {
  const [verb, key, value] = text.split(" ");
  return verb === "put" ? `write ${key}=${value}` : `read ${key}`;
}

export function responseLabel({ outcome }) {
  return outcome.endsWith(" is stopped") ? "no reply" : outcome.split(":")[0].replace(/ is (?!not set)/, "=");
}

/** Return the contents of a member's state machine: "x=1, y=2". */
export function dataText({ data }) {
  return Object.entries(data).map(([key, value]) => `${key}=${value}`).join(", ");
}

export function entryName(index, [term, kind, text]) {
  return `entry ${index} of term ${term}: ${text || kind}`;
}

/** Return where an entry is stored and committed. */
export function entrySentences(index, id, state) {
  const entry = entryAt(state.members[id], index);
  if (!entry) return `${name(id)} has no entry ${index}.`;
  const holders = Object.keys(state.members).filter((other) => {
    const theirs = entryAt(state.members[other], index);
    return theirs && theirs[0] === entry[0];
  });
  const durable = holders.filter((other) => state.members[other].stored >= index);
  const committed = holders.filter((other) => state.members[other].commit >= index);
  const label = entryName(index, entry);
  return (
    `${label[0].toUpperCase()}${label.slice(1)}. ${list(holders.map(name))} ${holders.length === 1 ? "has" : "have"} it` +
    `${durable.length < holders.length ? `, and it is on the disk of ${list(durable.map(name)) || "none"}` : ""}. ` +
    (committed.length
      ? `${list(committed.map(name))} ${committed.length === 1 ? "knows" : "know"} that it is committed.`
      : "No member considers it committed.")
  );
}
