// Where a key goes, and who can answer a read of it: what `kvstore explain` says.

import { byId, el, setProse, setText } from "./dom.js";
import { count, time } from "./format.js";
import { choose } from "./ring.js";

const END_SHOWN = 40;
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
  byId("lookup").addEventListener("reset", () => {
    exact = null;
    begin(null);
    choose(null);
    field.focus();
  });
};

// Replaces the lookup that is shown, with null for none.
const begin = (next) => {
  lookup = next;
  byId("lookup-end").hidden = next === null;
  byId("explained").replaceChildren(...(next ? [el("p", {}, "Asking the nodes …")] : []));
  setText(byId("explained-at"), "");
};

// `query` is the key as it stands in an address; `text` is what people see of it.
export const lookUp = async (query, text) => {
  byId("key").value = text;
  exact = query;
  const own = { query, text, isAsking: false, shown: "", first: null };
  begin(own);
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
  const found = await fetch(`explain?key=${own.query}&repeated=${own.first !== null}`)
    .then((answer) => answer.json())
    .catch(() => ({ problem: "The dashboard did not answer." }));
  own.isAsking = false;
  if (!found.problem) own.first ??= { holder: found.held_by, at: Date.now() / 1000 };
  if (own === lookup) show(found);
  return found;
};

const show = (found) => {
  setText(byId("explained-at"), `As of ${time(Date.now() / 1000)}`);
  const parts = found.problem ? [problemOf(found)] : described(found, lookup);
  const text = parts.map((each) => each.textContent).join();
  if (text !== lookup.shown) byId("explained").replaceChildren(...parts);
  lookup.shown = text;
};

const problemOf = ({ problem }) => {
  const paragraph = el("p", { class: "problem" });
  setProse(paragraph, problem);
  return paragraph;
};

const shortened = (text) =>
  text.length > 2 * END_SHOWN ? `${text.slice(0, END_SHOWN)}…${text.slice(-END_SHOWN)}` : text;

// Only the `first` answer says whether a transaction holds the key.
const described = (found, { text, first }) => {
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
  if (first.holder) {
    const held = `a transaction had held it for ${first.holder.since_s.toFixed(1)} s`;
    parts.splice(1, 0, el("p", {}, `At ${time(first.at)}, ${held}.`));
  }
  return parts;
};
