// What happened, what moves, and what was refused.

import { balanceButtons, missingSecret } from "./changes.js";
import { byId, el, setAttribute, setChildren, setProse, setText } from "./dom.js";
import { count, duration, number, time } from "./format.js";

const REASONS = {
  not_leader: "another node leads, so the client asks that one",
  unavailable: "no leader or no majority within reach",
  overloaded: "a queue was full",
  queue_full: "the node had too much to do",
  invalid: "the request broke a rule",
  unknown: "not settled in time",
  expired: "the view of a scan had gone",
  behind: "a replica was too far behind",
  no_room: "the answer was too large, and is asked for again",
  denied: "the user may not do that",
  read_only: "the keys are read-only",
};

export const setLines = (parent, lines) => setChildren(parent, lines, () => el("p"), setProse);

export const showEvents = (events) => {
  const shown = events.length
    ? events
    : [{ text: "Nothing yet since the dashboard was started", mood: "" }];
  const make = () => el("li", {}, el("time"), el("span"));
  setChildren(byId("events"), shown, make, (item, event) => {
    setAttribute(item, "data-mood", event.mood);
    setText(item.firstChild, event.at_s ? time(event.at_s) : "");
    setText(item.lastChild, event.text);
  });
};

const describeMoves = (moves) => {
  if (moves === null) return "Whether partitions move is unknown.";
  if (moves === 0) return "No partition moves.";
  return `${count(moves, "partition moves", "partitions move")} to other nodes.`;
};

export const showBalance = (state) => {
  const { cluster, nodes } = state;
  const lines = [describeMoves(state.is_silent ? null : cluster.moves)];
  for (const node of nodes) {
    if (node.coming)
      lines.push(`${node.name} still receives ${count(node.coming, "partition", "partitions")}.`);
    if (node.state === "draining" && node.holds)
      lines.push(`${node.name} has ${count(node.holds, "partition", "partitions")} left.`);
  }
  if (cluster.waiting) lines.push(`Waiting: ${cluster.waiting}`);
  if (cluster.is_paused) lines.push("Rebalancing is paused.");
  if (cluster.older_nodes.length)
    lines.push(`The upgrade is not complete: ${cluster.older_nodes.join(", ")}.`);
  if (missingSecret(state)) lines.push(missingSecret(state));
  setLines(byId("balance"), lines);
  balanceButtons(byId("balance-changes"), cluster);
};

// `observed` is how many seconds of the last quarter of an hour the dashboard has figures for.
export const showRefusals = ({ refusals, observed_s: observed }) => {
  const lines = Object.entries(refusals)
    .filter(([, times]) => times > 0)
    .map(([reason, times]) => `${number(times)} × ${REASONS[reason] ?? reason}`);
  const when = `in the last ${duration(observed)} of observation`;
  const title = lines.length ? `Refused ${when}:` : `Nothing was refused ${when}.`;
  setLines(byId("refusals"), observed ? [title, ...lines] : ["Refusals are unknown."]);
};
