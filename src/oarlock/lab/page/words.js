// Text descriptions of members, messages and entries.

import { belongs, configurationsOf, entryAt, lastIndex, lists } from "./run.js";

export const name = (id) => `n${id}`;

export function list(words) {
  return words.length < 2 ? words.join("") : `${words.slice(0, -1).join(", ")} and ${words.at(-1)}`;
}

export function seconds(time) {
  return `${time.toFixed(time < 100 ? 2 : 1)} s`;
}

/** Return the accessible name of a member's button. */
export function memberName(id, state) {
  const member = state.members[id];
  return `${name(id)}, ${roleOf(id, state)} in term ${member.term}, log to ${lastIndex(member)}, committed ${member.commit}`;
}

/** Return a member's role. A learner is a follower that does not vote. */
export function roleOf(id, state) {
  const member = state.members[id];
  // A new member's log does not yet say what it has joined as.
  const configuration = [member, ...configurationsOf(state)].find((each) => lists(each, id));
  return member.role === "follower" && configuration?.learners.includes(id) ? "learner" : member.role;
}

/** Return what the page labels a member with: its role, unless it has no part in the cluster. */
export function standingOf(id, state) {
  return belongs(state, id) ? roleOf(id, state) : "not in the cluster";
}

/** Describe a member's state and what it is waiting for. */
export function memberSentences(id, state, time) {
  const member = state.members[id];
  const me = name(id);
  const last = lastIndex(member);
  const parts = belongs(state, id) ? [] : [`${me} is not in the cluster, and counts for no majority.`];
  const snapshot = member.snapshot ? [`Its snapshot covers the entries up to ${member.snapshot}.`] : [];
  if (member.role === "stopped") {
    return [...parts, `${me} is stopped. Its disk holds term ${member.term} and the log up to index ${last}.`, ...snapshot].join(" ");
  }
  if (belongs(state, id)) parts.push(position(me, roleOf(id, state), member));
  else if (lists(member, id)) parts.push("Its own log still lists it.");
  parts.push(last ? `Its log ends at index ${last}, and is committed up to ${member.commit}.` : "Its log is empty.", ...snapshot);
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

function position(me, role, { term, leader, vote, votes }) {
  const granted = votes.filter(([, yes]) => yes).map(([voter]) => name(voter));
  switch (role) {
    case "leader":
      return `${me} leads term ${term}.`;
    case "candidate":
      return `${me} is a candidate in term ${term}. Votes: ${list(granted) || "none yet"}.`;
    case "pre-candidate":
      return `${me} holds a pre-vote for term ${term + 1}. In favour: ${list(granted) || "none yet"}.`;
    case "learner":
      return `${me} is a learner in term ${term}: it receives the log but does not vote.`;
    default:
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
  Snapshot: () => "sends its snapshot",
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
export function requestSentence(request, parts) {
  const { member, text, outcome } = request;
  if (member === undefined) return `${text} → ${outcome ?? "waiting"}`;
  const result = outcome === null ? "waiting" : parts.has("roles") && outcome.includes(":") ? outcome : responseLabel(request);
  return `Client to ${member ? name(member) : "the cluster"}: ${requestLabel(request, parts)} → ${result}`;
}

export function requestLabel({ text }, parts) {
  const [verb, key, ...rest] = text.split(" ");
  if (verb === "put") return `write ${key}=${rest[0]}`;
  return `${rest.includes("local") && parts.has("reads") ? "local " : ""}read ${key}`;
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
  // A snapshot covers only committed entries, so it has this one if any member has committed it.
  const everyone = Object.entries(state.members);
  const stores = (member) => entryAt(member, index)?.[0] === entry[0];
  const isCommitted = everyone.some(([, member]) => stores(member) && member.commit >= index);
  const holders = everyone.filter(([, member]) => stores(member) || (isCommitted && member.base >= index)).map(([other]) => other);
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
