// The first thing that people read: the state in a sentence, and how old it is.

import { byId, el, setAttribute, setChildren, setProse, setText } from "./dom.js";
import { duration, number, time } from "./format.js";

// A sign has its own shape, so that nobody has to tell colours apart.
const SIGNS = {
  good: "M24 3a21 21 0 1 0 0 42a21 21 0 0 0 0-42zm-4 31l-9-9l4-4l5 5l12-13l4 4z",
  notice: "M24 3a21 21 0 1 0 0 42a21 21 0 0 0 0-42zm-3 9h6v6h-6zm0 9h6v15h-6z",
  warning: "M24 3L46 43H2zm-3 14v13h6V17zm0 16v6h6v-6z",
  trouble:
    "M15 3h18l12 12v18L33 45H15L3 33V15zm1 9l-4 4l8 8l-8 8l4 4l8-8l8 8l4-4l-8-8l8-8l-4-4l-8 8z",
  unknown: "M4 21h40v6H4z",
};
const NAMES = { good: "", notice: "", warning: "! ", trouble: "× ", unknown: "? " };
const LOSSES = {
  gone: [
    "This page has lost its server",
    "`kvstore dashboard` has exited, or cannot be reached. Start it again.",
  ],
  moved: [
    "The dashboard has a new address",
    "`kvstore dashboard` was started again. Open the new address that it has printed.",
  ],
};
const OLD_AFTER_S = 4;

let shown = null;
let heardAt = 0;
let askedInVain = false;

// Puts backticks around flags and around a final command, unless they have some already, or lie in
// a hash tag.
const withCode = (text) =>
  text.replace(/\{[^}]*\}|`[^`]+`|kvstore [^`:;,]*$|--[a-z][a-z-]*/g, (code) =>
    /^[{`]/.test(code) ? code : `\`${code}\``,
  );

export const showHeadline = (state) => {
  shown = state;
  heardAt = performance.now();
  const cluster = state.cluster;
  // Advice may end in a command, so each piece gets its own paragraph.
  const more = [...state.verdict.more, cluster?.survival].filter(Boolean).map(withCode);
  fill(state.verdict.mood, state.verdict.sentence, more);
  setText(byId("cluster-facts"), cluster === null ? "" : facts(state));
};

// Called each second, even without news. `loss` is a key of LOSSES, if any applies.
export const showFreshness = (loss) => {
  const age = (performance.now() - heardAt) / 1000;
  const isLost = loss !== undefined && (shown === null || age > OLD_AFTER_S);
  const isOld = isLost || (shown !== null && (shown.is_silent || age > 3 * OLD_AFTER_S));
  document.body.classList.toggle("is-old", isOld);
  if (isLost) {
    const [sentence, advice] = LOSSES[loss];
    fill("unknown", sentence, [advice]);
  } else if (askedInVain && shown !== null) {
    showHeadline(shown);
  }
  askedInVain = isLost;
  setText(byId("freshness"), freshness(isOld, age));
};

const freshness = (isOld, age) => {
  if (shown === null || shown.cluster === null) return "";
  if (!isOld) return "Live";
  const from = shown.known_at_s ?? shown.at_s;
  return `Figures from ${time(from)}${age > 60 ? `, ${duration(age)} old` : ""}`;
};

const fill = (mood, sentence, more) => {
  setAttribute(byId("headline"), "data-mood", mood);
  setAttribute(byId("sign"), "d", SIGNS[mood]);
  setText(byId("sentence"), sentence);
  setChildren(byId("more"), more, () => el("p"), setProse);
  document.title = `${NAMES[mood]}${sentence} – kvstore`;
};

const facts = ({ cluster, nodes }) => {
  const connections = nodes.reduce((sum, node) => sum + (node.connections ?? 0), 0);
  const known = [connections && `${number(connections)} connections`, cluster.security.summary];
  return [`cluster ${cluster.id.slice(0, 12)}`, ...known.filter(Boolean)].join(" · ");
};
