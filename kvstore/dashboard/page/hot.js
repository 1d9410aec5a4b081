// The keys that are asked for most, and what helps where one partition does too much.

import { byId, el, setAttribute, setChildren, setText } from "./dom.js";
import { bytes, number, percent } from "./format.js";
import { setLines } from "./lists.js";
import { lookUp } from "./lookup.js";

const UNITS = {
  reads: (value) => `${number(value)} reads/s`,
  writes: (value) => `${number(value)} writes/s`,
  bytes: (value) => `${bytes(value)}/s`,
  scans: (value) => `${number(value)} keys/s`,
};

let shown = { hot_spots: [] };

export const showHotKeys = async (state) => {
  shown = state ?? shown;
  const by = byId("hot-by").value;
  const answer = await fetch(`hot?by=${by}`).catch(() => null);
  if (!answer?.ok || by !== byId("hot-by").value) return;
  const { keys, problem } = await answer.json();
  setChildren(byId("hot-keys"), keys, makeKey, (button, key) => {
    setAttribute(button, "data-query", key.query);
    button.disabled = key.partition === null; // the prefix of scans
    setText(button.children[0], key.text || "(all keys)");
    setText(button.children[1], `${UNITS[by](key.per_s)}, ${percent(key.share)}`);
    button.lastChild.firstChild.style.width = `${(100 * key.share).toFixed(1)}%`;
  });
  const lines = shown.hot_spots.map(
    (spot) =>
      `Partition ${spot.partition} does ${percent(spot.share)} of all operations. What helps: ${spot.advice}.`,
  );
  if (shown.is_silent) lines.push("Unknown while no node answers.");
  else if (problem) lines.push(problem);
  else if (keys.length) lines.push("Rates are averages over the last minute or two.");
  else lines.push("No key stands out.");
  setLines(byId("advice"), lines);
};

const makeKey = () => {
  const bar = el("i", {}, el("i"));
  const button = el("button", { type: "button" }, el("code"), el("span"), bar);
  button.addEventListener("click", () =>
    lookUp(button.dataset.query, button.firstChild.textContent),
  );
  return button;
};

byId("hot-by").addEventListener("change", () => showHotKeys());
