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

let run = "";
let number = 0;
let since = 0;

// Returns the `state` if there is a new one, or the `loss` that keeps the page from getting any.
const ask = async () => {
  const answer = await fetch(`state?run=${run}&after=${number}&since=${since}`, {
    signal: AbortSignal.timeout(TIMEOUT_MS),
  });
  if (answer.status === 200) return { state: await answer.json() };
  // The command was started again, perhaps for another cluster: nothing on this page still holds.
  if (answer.status === 205) location.reload();
  if (answer.ok) return {};
  return { loss: [403, 404].includes(answer.status) ? "moved" : "gone" };
};

const show = (state) => {
  ({ run, number } = state);
  since = addMoments(state.moments, state.at_s) ?? since;
  showHeadline(state);
  showEvents(state.events);
  showRefusals(state);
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

const follow = async () => {
  for (;;) {
    const { state, loss } = await ask().catch(() => ({ loss: "gone" }));
    try {
      if (state) show(state);
    } catch (problem) {
      reportError(problem); // the next answer may be shown
    }
    showFreshness(loss);
    await new Promise((resolve) => setTimeout(resolve, EVERY_MS));
  }
};

prepareLookup();
follow();
