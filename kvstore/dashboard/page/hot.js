// The keys that are asked for most, and what helps where one partition does too much.

import { byId, el, setAttribute, setChildren, setText } from "./dom.js";
import { NOT_KNOWN, bytes, number, percent } from "./format.js";
import { setLines } from "./lists.js";
import { lookUp } from "./lookup.js";

const UNITS = {
  reads: (value) => `${number(value)} reads/s`,
  writes: (value) => `${number(value)} writes/s`,
  bytes: (value) => `${bytes(value)}/s`,
  scans: (value) => `${number(value)} keys/s`,
};

// The rates are estimates, so a key overtakes another only if it is hotter by this factor.
const CLEARLY = 1.25;

let shown = { hot_spots: [] };
let rows = [];

export const showHotKeys = async (state) => {
  shown = state ?? shown;
  const by = byId("hot-by").value;
  const answer = await fetch(`hot?by=${by}`)
    .then((response) => response.json())
    .catch(() => null);
  if (!answer?.keys || by !== byId("hot-by").value) return;
  const { keys, problem } = answer;
  const isInUse = byId("hot-keys").matches(":hover, :has(:focus-visible)");
  rows = isInUse && rows.length && keys.length ? inPlace(keys) : inSteadyOrder(keys);
  setChildren(byId("hot-keys"), rows, makeKey, (button, key) => fillKey(button, key, UNITS[by]));
  const lines = shown.hot_spots.map(
    ({ partition, share, advice }) =>
      `Partition ${partition} recently did ${percent(share)} of all operations. ` +
      `What helps: ${advice}.`,
  );
  if (shown.is_silent) lines.push(NOT_KNOWN);
  else if (problem) lines.push(problem);
  else if (keys.length) lines.push("Rates are averages over the last minute or two.");
  else lines.push("No key stands out.");
  setLines(byId("advice"), lines);
};

// Keeps each row's key, so that a click hits the key that was aimed at.
const inPlace = (keys) =>
  rows.map((row) => keys.find((key) => key.query === row.query) ?? { ...row, share: null });

const inSteadyOrder = (keys) => {
  const places = new Map(rows.map((row, place) => [row.query, place]));
  const placeOf = (key) => places.get(key.query) ?? rows.length;
  const order = [];
  for (const key of keys.toSorted((a, b) => placeOf(a) - placeOf(b))) {
    const overtaken = order.findIndex((other) => key.per_s > CLEARLY * other.per_s);
    order.splice(overtaken < 0 ? order.length : overtaken, 0, key);
  }
  return order;
};

const fillKey = (button, { query, text, partition, per_s: rate, share }, unit) => {
  const [name, bar, figures] = button.children;
  setAttribute(button, "data-query", query);
  button.disabled = partition === null; // the prefix of scans
  setText(name, text || "(all keys)");
  setAttribute(name, "title", name.textContent);
  setText(figures, share === null ? "no longer listed" : `${unit(rate)}, ${percent(share)}`);
  bar.firstChild.style.width = `${(100 * (share ?? 0)).toFixed(1)}%`;
};

const makeKey = () => {
  const bar = el("i", {}, el("i"));
  const button = el("button", { type: "button" }, el("code"), bar, el("span"));
  button.addEventListener("click", () =>
    lookUp(button.dataset.query, button.firstChild.textContent),
  );
  return button;
};

byId("hot-by").addEventListener("change", () => {
  rows = [];
  showHotKeys();
});
