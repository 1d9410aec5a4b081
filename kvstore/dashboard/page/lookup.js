// Where a key goes, and who can answer a read of it: what `kvstore explain` says.

import { byId, el, setText } from "./dom.js";
import { count, time } from "./format.js";
import { choose } from "./ring.js";

const SHOWN_MAX = 80;
const ANSWERED = { true: "now", false: "not now", null: "perhaps" };

// The key of the field where it is no text: that of a hot key.
let exact = null;
// The key that is shown, or null.
let lookup = null;

export const prepareLookup = () => {
  const field = byId("key");
  field.addEventListener("input", () => {
    exact = null;
  });
  byId("lookup").addEventListener("submit", (event) => {
    event.preventDefault();
    if (field.value) lookUp(exact ?? encodeURIComponent(field.value), field.value);
  });
};

// `query` is the key as it stands in an address; `text` is what people see of it.
export const lookUp = async (query, text) => {
  byId("key").value = text;
  exact = query;
  const own = (lookup = { query, text, isAsking: false, shown: "" });
  byId("explained").replaceChildren(el("p", {}, "Asking the nodes …"));
  setText(byId("explained-at"), "");
  const found = await refreshLookup();
  if (own !== lookup) return;
  choose(found.partition ?? null);
  byId("explained").scrollIntoView({ block: "nearest" });
};

// Asks again about the key that is shown, unless a question is under way.
export const refreshLookup = async () => {
  const own = lookup;
  if (own === null || own.isAsking) return null;
  own.isAsking = true;
  const found = await fetch(`explain?key=${own.query}`)
    .then((answer) => answer.json())
    .catch(() => ({ problem: "The dashboard did not answer." }));
  own.isAsking = false;
  if (own === lookup) show(found);
  return found;
};

const show = (found) => {
  setText(byId("explained-at"), `As of ${time(Date.now() / 1000)}`);
  const parts = found.problem
    ? [el("p", { class: "problem" }, found.problem)]
    : described(found, lookup.text);
  const text = parts.map((each) => each.textContent).join();
  if (text !== lookup.shown) byId("explained").replaceChildren(...parts);
  lookup.shown = text;
};

const shortened = (text) => (text.length > SHOWN_MAX ? `${text.slice(0, SHOWN_MAX)}…` : text);

const described = (found, text) => {
  const leader = found.leader === null ? "no leader at the moment" : `led by ${found.leader}`;
  const replicas = found.replicas.map((each) =>
    el(
      "li",
      { "data-role": each.role },
      el("b", {}, each.node),
      ` ${each.role}${each.lag ? `, ${count(each.lag, "entry", "entries")} behind` : ""}`,
    ),
  );
  const reads = Object.entries(found.reads).map(([level, read]) =>
    el(
      "li",
      {},
      el("b", {}, level),
      ` ${read.asks.join(" or ") || "nobody"} (${ANSWERED[read.ready]}): ${read.why}`,
    ),
  );
  const parts = [
    el(
      "p",
      {},
      el("code", {}, shortened(text)),
      ` is in partition ${found.partition} of ${found.partitions}, ${leader}.`,
    ),
    el("ul", { class: "replicas" }, ...replicas),
    el("h3", {}, "Who answers a read"),
    el("ul", {}, ...reads),
  ];
  if (found.held_by)
    parts.splice(
      1,
      0,
      el("p", {}, `A transaction has held it for ${found.held_by.since_s.toFixed(1)} s.`),
    );
  return parts;
};
