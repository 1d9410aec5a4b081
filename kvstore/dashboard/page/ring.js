// The ring of partitions: who leads each, who has copies, and which copies are out of reach.

import { byId, el, setAttribute, setChildren, setText, svg } from "./dom.js";
import { count, isOut, number } from "./format.js";
import { SIZE, cellOf, labelOf, layoutOf, outlineOf, partitionAt } from "./ring-shape.js";

export const COLOURED_NODES_MAX = 8;
const LABELLED_MAX = 32;
const KEYS = { ArrowRight: 1, ArrowUp: 1, ArrowLeft: -1, ArrowDown: -1, PageUp: 16, PageDown: -16 };

let state = null;
let layout = null;
let drawn = "";
let chosen = null;
let pointed = null;
let shownNode = null;

const cells = svg("g", { class: "cells" });
const ofNode = svg("path", { class: "of-node" });
const labels = svg("g", { class: "labels" });
const outline = svg("path", { class: "outline" });
const title = svg("text", { class: "middle-title", y: -4 });
const text = svg("text", { class: "middle-text", y: 22 });

const prepare = (ring) => {
  const half = SIZE / 2;
  const picture = svg("svg", {
    viewBox: `${-half} ${-half} ${SIZE} ${SIZE}`,
    "aria-hidden": "true",
  });
  picture.append(cells, ofNode, labels, outline, title, text);
  ring.append(picture);
  const attributes = { role: "slider", tabindex: 0, "aria-label": "Partition", "aria-valuemin": 0 };
  for (const [name, value] of Object.entries(attributes)) ring.setAttribute(name, value);
  const at = (event) => {
    const box = picture.getBoundingClientRect();
    const scale = SIZE / box.width;
    const x = (event.clientX - box.left) * scale - half;
    return partitionAt(layout, x, (event.clientY - box.top) * scale - half);
  };
  ring.addEventListener("pointermove", (event) => point(at(event)));
  ring.addEventListener("pointerleave", () => point(null));
  ring.addEventListener("click", (event) => choose(at(event)));
  ring.addEventListener("keydown", (event) => {
    if (event.key === "Escape") choose(null);
    if (!(event.key in KEYS)) return;
    event.preventDefault();
    const next = chosen === null ? 0 : chosen + KEYS[event.key];
    choose((next + layout.partitions) % layout.partitions);
  });
};

const point = (partition) => {
  if (partition === pointed) return;
  pointed = partition;
  describe();
};

export const choose = (partition) => {
  chosen = partition;
  describe();
};

// Shows what a node has; null: all of them again.
export const showOfNode = (place) => {
  shownNode = place;
  if (state === null) return;
  const shapes = [];
  if (place !== null) {
    state.partitions.forEach(([leader, replicas], partition) => {
      const order = inOrder(leader, replicas);
      const at = order.indexOf(place);
      if (at >= 0) shapes.push(cellOf(layout, partition, at, order.length));
    });
  }
  setAttribute(ofNode, "class", `of-node ${colourOf(place)}`);
  setAttribute(ofNode, "d", shapes.join(""));
  byId("ring").classList.toggle("has-node", place !== null);
};

export const showRing = (news) => {
  const ring = byId("ring");
  if (state === null) prepare(ring);
  state = news;
  layout = layoutOf(state.partitions.length);
  setAttribute(ring, "aria-valuemax", layout.partitions - 1);
  const down = state.nodes.map((node) => isOut(node.state));
  const shape = JSON.stringify([state.partitions.map((each) => each.slice(0, 2)), down]);
  if (shape !== drawn) {
    drawn = shape;
    draw(down);
    showOfNode(shownNode);
  }
  drawLegend();
  describe();
};

const colourOf = (place) =>
  place !== null && state.nodes.length <= COLOURED_NODES_MAX ? `node-${place}` : "";

const inOrder = (leader, replicas) =>
  leader < 0 ? replicas : [leader, ...replicas.filter((each) => each !== leader)];

// All shapes of one kind are one path: the page stays quick with 1,024 partitions.
const draw = (down) => {
  const isColoured = state.nodes.length <= COLOURED_NODES_MAX;
  const paths = new Map();
  state.partitions.forEach(([leader, replicas], partition) => {
    inOrder(leader, replicas).forEach((node, place) => {
      const role = place === 0 && leader >= 0 ? "leader" : "follower";
      let kind = `${role} ${isColoured ? `node-${node}` : "any-node"}`;
      if (down[node]) kind = "gone";
      if (leader < 0) kind = "leaderless";
      const shape = cellOf(layout, partition, place, replicas.length);
      paths.set(kind, (paths.get(kind) ?? "") + shape);
    });
  });
  const make = () => svg("path");
  setChildren(cells, [...paths], make, (path, [kind, shape]) => {
    setAttribute(path, "class", kind);
    setAttribute(path, "d", shape);
  });
  const named = layout.partitions <= LABELLED_MAX && isColoured ? state.partitions : [];
  setChildren(
    labels,
    named,
    () => svg("text"),
    (label, [leader], partition) => {
      const { x, y } = labelOf(layout, partition);
      setAttribute(label, "x", x);
      setAttribute(label, "y", y);
      setAttribute(label, "class", `on-node-${leader}`);
      setText(label, leader < 0 || down[leader] ? "" : state.nodes[leader].name);
    },
  );
};

const describe = () => {
  if (state === null) return;
  const partition = pointed ?? chosen;
  const ring = byId("ring");
  setAttribute(ring, "aria-valuenow", chosen ?? 0);
  if (partition === null || partition >= layout.partitions) {
    outline.removeAttribute("d");
    setText(title, number(layout.partitions));
    setText(text, layout.partitions === 1 ? "partition" : "partitions");
    setText(byId("ring-detail"), overview());
    setAttribute(ring, "aria-valuetext", "none chosen");
    return;
  }
  const [leader, replicas, lag, reads, writes] = state.partitions[partition];
  const name = leader < 0 ? "no leader" : `${state.nodes[leader].name} leads`;
  const others = inOrder(leader, replicas)
    .slice(leader < 0 ? 0 : 1)
    .map((each) => state.nodes[each]);
  const copies = others.map(({ name, state: own }) => (isOut(own) ? `${name} (${own})` : name));
  const detail =
    `Partition ${partition}: ${name}${copies.length ? `, copies on ${copies.join(", ")}` : ""}. ` +
    `${count(reads, "read", "reads")} and ${count(writes, "write", "writes")} a second` +
    `${lag ? `, up to ${count(lag, "log entry", "log entries")} behind` : ""}.`;
  setAttribute(outline, "d", outlineOf(layout, partition));
  setText(title, `#${partition}`);
  setText(text, name);
  setText(byId("ring-detail"), detail);
  setAttribute(ring, "aria-valuetext", detail);
};

const overview = () => {
  const counts = state.partitions.map((each) => each[1].length).sort();
  const replicas = counts[counts.length >> 1]; // one that moves has one more
  if (replicas === 1) return "Each partition is on one node. Hollow ones are out of reach.";
  return `${replicas} replicas of each: the leader outside, copies inside. Hollow ones are out of reach.`;
};

const drawLegend = () => {
  const coloured = state.nodes.length <= COLOURED_NODES_MAX ? state.nodes : [];
  const make = () => {
    const entry = el("button", { type: "button" }, el("i"), el("span"));
    const place = () => [...entry.parentElement.children].indexOf(entry);
    for (const event of ["pointerenter", "focus"]) {
      entry.addEventListener(event, () => showOfNode(place()));
    }
    for (const event of ["pointerleave", "blur"]) {
      entry.addEventListener(event, () => showOfNode(null));
    }
    return entry;
  };
  setChildren(byId("ring-legend"), coloured, make, (entry, node, place) => {
    setAttribute(entry.firstChild, "class", isOut(node.state) ? "gone" : `node-${place}`);
    setText(entry.lastChild, `${node.name} leads ${node.leads}`);
  });
};
