// The table of nodes.

import { changeButtons } from "./changes.js";
import { byId, el, setAttribute, setChildren, setProse, setText } from "./dom.js";
import { bytes, duration, milliseconds, number, percent } from "./format.js";
import { COLOURED_NODES_MAX, showOfNode } from "./ring.js";

const STATES = {
  down: "× down",
  rejoining: "… rejoining",
  frozen: "× frozen",
  outdated: "! outdated",
  full: "! full",
  unknown: "? unknown",
  late: "? late",
  degraded: "! degraded",
  unfit: "! unfit",
  overloaded: "! overloaded",
  draining: "→ draining",
  joining: "→ joining",
  up: "✓ up",
};
const ORDER = Object.keys(STATES);
const MANY = 16;

const COLUMNS = [
  ["State", "What the node does", (node) => STATES[node.state], "state"],
  ["Leads", "Partitions that it leads", (node) => number(node.leads)],
  [
    "Holds",
    "Partitions that it has a replica of",
    (node) => (node.coming ? `${node.holds} (${node.coming} coming)` : number(node.holds)),
  ],
  ["Ops/s", "Reads, writes and scans per second", (node) => number(node.per_s)],
  ["CPU", "Processor time: 100% is one core", (node) => percent(node.cpu)],
  ["Memory", "Memory of the process", (node) => bytes(node.memory_bytes)],
  ["Data", "What its partitions take on disk", (node) => bytes(node.data_bytes)],
  ["Disk free", "Free space on its disk", (node) => bytes(node.free_bytes)],
  [
    "Sync",
    "99 of 100 writes to its log took no longer, disk sync included",
    (node) => milliseconds(node.sync_ms),
  ],
  ["Behind", "Log entries that it lacks in its worst partition", (node) => number(node.lag)],
  ["Connections", "Connections of clients and of other nodes", (node) => number(node.connections)],
  ["Up for", "Time since it started", (node) => duration(node.uptime_s)],
];

let table = null;

const prepare = () => {
  const heads = COLUMNS.map(([name, text, , look]) =>
    el("th", { scope: "col", title: text, class: look ?? "" }, name),
  );
  const notes = el("th", { scope: "col", class: "notes" }, "Notes");
  const changes = el("td", { class: "changes" });
  const head = el("tr", {}, el("th", { scope: "col" }, "Node"), ...heads, notes, changes);
  table = el("table", {}, el("thead", {}, head), el("tbody"));
  byId("nodes").append(table);
};

const makeRow = () => {
  const name = el("th", { scope: "row" }, el("i"), el("span"));
  const cells = COLUMNS.map(([, , , look]) => el("td", look ? { class: look } : {}));
  const row = el(
    "tr",
    {},
    name,
    ...cells,
    el("td", { class: "notes" }, el("span")),
    el("td", { class: "changes" }),
  );
  row.addEventListener("pointerenter", () => showOfNode(Number(row.dataset.place)));
  row.addEventListener("pointerleave", () => showOfNode(null));
  return row;
};

export const showNodes = (state) => {
  if (table === null) prepare();
  const rows = state.nodes.map((node, place) => ({ node, place }));
  if (rows.length > MANY) {
    // Nobody scrolls to find the one that is down.
    rows.sort(
      (a, b) => ORDER.indexOf(a.node.state) - ORDER.indexOf(b.node.state) || a.place - b.place,
    );
  }
  setAttribute(table, "class", rows.length > MANY ? "many" : "");
  setText(byId("nodes-title"), `Nodes (${rows.length})`);
  setChildren(table.tBodies[0], rows, makeRow, (row, { node, place }) => {
    setAttribute(row, "data-place", place);
    setAttribute(row, "data-state", node.state);
    const [name, ...cells] = row.children;
    setAttribute(name.firstChild, "class", rows.length > COLOURED_NODES_MAX ? "" : `node-${place}`);
    setText(name.lastChild, node.name);
    setAttribute(name, "title", `${node.address}${node.zone ? `, zone ${node.zone}` : ""}`);
    COLUMNS.forEach(([, , show], column) => setText(cells[column], show(node)));
    const [notes, changes] = cells.slice(COLUMNS.length);
    setProse(notes.firstChild, node.notes.join("; "));
    setAttribute(notes.firstChild, "title", notes.textContent);
    changeButtons(changes, node);
  });
};
