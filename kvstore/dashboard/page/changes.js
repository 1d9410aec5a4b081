// Changes, for dashboards that were started with --allow-changes. Each one asks first.

import { byId, el, setChildren, setProse, setText } from "./dom.js";
import { isOut, time } from "./format.js";

const HEADER = "X-Kvstore-Secret";
const KEPT = "kvstore-secret";
const TIMEOUT_MS = 25000;

// The secret is in the address that the command prints. It leaves the address bar at once.
let secret = null;
const takeSecret = () => {
  const given = new URLSearchParams(location.hash.slice(1)).get("changes");
  if (given) {
    sessionStorage.setItem(KEPT, given);
    history.replaceState(null, "", location.pathname);
  }
  secret = sessionStorage.getItem(KEPT);
};
takeSecret();
// A new address that differs only in its secret does not load the page again.
addEventListener("hashchange", takeSecret);

let areOffered = false;

export const offerChanges = (state) => {
  areOffered = state.allows_changes && secret !== null && state.cluster.takes_changes;
};

export const changeButtons = (parent, { name, state, holds }) => {
  const drain = {
    change: "drain",
    label: "Drain",
    title: `Empty ${name}?`,
    text: `Its ${holds} partitions move to other nodes. It serves until they have taken over.`,
  };
  const undrain = {
    change: "undrain",
    label: "End drain",
    title: `Give ${name} its share again?`,
    text: "Partitions move back to it.",
  };
  const fitting = state === "draining" ? undrain : drain;
  buttons(parent, isOut(state) ? [] : [{ ...fitting, node: name }]);
};

export const balanceButtons = (parent, { is_paused: isPaused }) => {
  const pause = {
    change: "pause",
    label: "Pause balance",
    title: "Pause balance?",
    text: "Partitions will stop moving to even out the nodes. Lost replicas will still be replaced.",
  };
  const resume = {
    change: "resume",
    label: "Resume balance",
    title: "Resume balance?",
    text: "Partitions will move again to even out the nodes.",
  };
  const spread = {
    change: "spread",
    label: "Spread leaders",
    title: "Spread leaders?",
    text: "All nodes come to lead about the same number of partitions.",
  };
  buttons(parent, [isPaused ? resume : pause, spread]);
};

// Why a dashboard that allows changes offers none; empty: it does, or has none.
export const missingSecret = ({ allows_changes: areAllowed }) =>
  areAllowed && secret === null
    ? "To make changes, open the whole address that the command printed."
    : "";

const buttons = (parent, offers) => {
  const make = () => {
    const button = el("button", { type: "button" });
    button.addEventListener("click", () => confirm(button.offer));
    return button;
  };
  setChildren(parent, areOffered ? offers : [], make, (button, offer) => {
    button.offer = offer;
    setText(button, offer.label);
  });
};

const dialog = byId("confirm");
let isUnderWay = false;

// A change that was sent cannot be called off, so its dialog stays until the outcome is known.
dialog.addEventListener("close", () => isUnderWay && dialog.showModal());

const setUnderWay = (value) => {
  isUnderWay = byId("confirm-yes").disabled = byId("confirm-no").disabled = value;
  dialog.closedBy = value ? "none" : "closerequest";
  setText(byId("confirm-progress"), value ? "Waiting for the cluster …" : "");
  setProse(byId("confirm-problem"), "");
};

const confirm = (offer) => {
  setText(byId("confirm-title"), offer.title);
  setText(byId("confirm-text"), offer.text);
  setText(byId("confirm-no"), "Leave it");
  setText(byId("confirm-yes"), offer.label);
  setUnderWay(false);
  byId("confirm-yes").onclick = () => make(offer);
  dialog.showModal();
};

const make = async ({ change, node }) => {
  setUnderWay(true);
  const answer = await fetch("change", {
    method: "POST",
    headers: { [HEADER]: secret, "Content-Type": "application/json" },
    body: JSON.stringify({ change, node }),
    signal: AbortSignal.timeout(TIMEOUT_MS),
  })
    .then((response) => response.json())
    .catch(() => ({ problem: "The dashboard did not answer. The change may have been made." }));
  setUnderWay(false);
  if (answer.problem) {
    setProse(byId("confirm-problem"), answer.problem);
    setText(byId("confirm-no"), "Close");
    byId("confirm-no").focus();
  } else {
    dialog.close();
    setText(byId("changed"), `${time(Date.now() / 1000)}: ${answer.done}.`);
  }
};
