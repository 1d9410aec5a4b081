// Asks for what is new once a second, and tells all parts of the page.

import { showCallers } from "./callers.js";
import { offerChanges } from "./changes.js";
import { drawCharts } from "./charts.js";
import { byId } from "./dom.js";
import { showHeadline, showFreshness } from "./headline.js";
import { addMoments } from "./history.js";
import { showHotKeys } from "./hot.js";
import { showBalance, showEvents, showRefusals } from "./lists.js";
import { prepareLookup, refreshLookup } from "./lookup.js";
import { showNodes } from "./nodes.js";
import { showRing } from "./ring.js";

const EVERY_MS = 1000;
const TIMEOUT_MS = 5000;

let number = 0;
let since = 0;

const ask = async () => {
  const answer = await fetch(`state?after=${number}&since=${since}`, {
    signal: AbortSignal.timeout(TIMEOUT_MS),
  });
  if (!answer.ok) throw new Error(`${answer.status}`);
  return answer.status === 204 ? null : answer.json();
};

const show = (state) => {
  number = state.number;
  since = addMoments(state.moments) ?? since;
  showHeadline(state);
  showEvents(state.events);
  showRefusals(state.refusals);
  if (state.cluster !== null) {
    byId("panels").dataset.state = "";
    offerChanges(state);
    showRing(state);
    showNodes(state);
    showCallers(state);
    showHotKeys(state);
    refreshLookup();
    showBalance(state);
  }
  drawCharts(state);
};

const run = async () => {
  for (;;) {
    const state = await ask().catch(() => undefined);
    const answered = state !== undefined;
    try {
      if (state) show(state);
    } catch (problem) {
      reportError(problem); // the next answer may be shown
    }
    showFreshness(answered);
    await new Promise((resolve) => setTimeout(resolve, EVERY_MS));
  }
};

prepareLookup();
run();
