// The programs that cause the load. Callers choose their own names, so these stay plain text.

import { byId, el, setAttribute, setChildren, setProse, setText } from "./dom.js";
import { NOT_KNOWN, bytes, number, percent } from "./format.js";

const COLUMNS = [
  ["Program", (caller) => caller.program || "–", "name"],
  ["Host", (caller) => caller.host || "–", "name"],
  ["User", (caller) => caller.user || "–", "name"],
  ["Address", (caller) => caller.address || "–", "name"],
  ["Share of work", (caller) => percent(caller.share)],
  ["Calls", (caller) => number(caller.calls)],
  ["Keys", (caller) => number(caller.keys)],
  ["Scanned keys", (caller) => number(caller.scanned_keys)],
  ["Bytes", (caller) => bytes(caller.bytes)],
];

const cells = (tag, more = {}) =>
  COLUMNS.map(([, , look]) => el(tag, { class: look ?? "", ...more }));

const head = el("tr", {}, ...cells("th", { scope: "col" }));
COLUMNS.forEach(([title], column) => setText(head.children[column], title));
const body = el("tbody");
byId("callers").append(el("table", {}, el("thead", {}, head), body));

const fill = (row, caller) =>
  COLUMNS.forEach(([, show], column) => {
    setText(row.children[column], show(caller));
    setAttribute(row.children[column], "title", show(caller));
  });

export const showCallers = ({ callers, callers_problem: problem, is_silent: isSilent }) => {
  setChildren(body, callers, () => el("tr", {}, ...cells("td")), fill);
  const none = isSilent ? NOT_KNOWN : "Nobody has called.";
  setProse(byId("callers-note"), problem ?? (callers.length ? "" : none));
};
