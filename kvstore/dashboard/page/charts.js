// The charts, which share their time and what is pointed at.

import { Chart, timeAt } from "./chart.js";
import { byId } from "./dom.js";
import { milliseconds, number } from "./format.js";
import { moments } from "./history.js";

const SPANS_S = [60, 120, 300, 900];
const MARKED = ["warning", "trouble", "unknown"];

const charts = [
  new Chart({
    title: "Operations per second",
    show: number,
    least: 10,
    lines: [
      { field: "reads", name: "reads", look: "read" },
      { field: "writes", name: "writes", look: "write" },
      { field: "scans", name: "scans", look: "scan" },
    ],
  }),
  new Chart({
    title: "Latency on the nodes",
    show: milliseconds,
    scale: "log",
    least: 1,
    lines: [
      { field: "read_p50", name: "reads p50", look: "read half" },
      { field: "read_p99", name: "p99", look: "read" },
      { field: "write_p50", name: "writes p50", look: "write half" },
      { field: "write_p99", name: "p99", look: "write" },
    ],
  }),
  new Chart({
    title: "Refused per second",
    show: number,
    least: 3,
    lines: [{ field: "refused", name: "requests", look: "refused" }],
  }),
];

let events = [];
let now = Date.now() / 1000;
let pointed = null;

export const drawCharts = (state = null) => {
  if (state !== null) {
    now = state.at_s;
    events = state.events.filter((event) => MARKED.includes(event.mood));
  }
  const { from, to } = shownTime();
  if (pointed !== null && pointed.at < from) pointed = null;
  const shown = pointed ?? moments.at(-1) ?? null;
  const marked = events.filter((event) => event.at_s > from && event.at_s <= to);
  for (const chart of charts) chart.draw(moments, marked, from, to, shown);
};

const shownTime = () => {
  const to = Math.max(now, moments.at(-1)?.at ?? 0);
  const age = to - (moments[0]?.from ?? to);
  return { from: to - (SPANS_S.find((each) => age <= each) ?? SPANS_S.at(-1)), to };
};

const pointAt = (area, clientX) => {
  if (!moments.length) return;
  const when = timeAt(area, clientX, shownTime());
  const distance = (moment) => Math.abs(moment.at - when);
  pointed = moments.reduce((best, each) => (distance(each) < distance(best) ? each : best));
  drawCharts();
};

const step = (by) => {
  const place = pointed === null ? moments.length - 1 : moments.indexOf(pointed);
  pointed = moments[Math.max(0, Math.min(moments.length - 1, place + by))] ?? null;
  drawCharts();
};

for (const { element, area } of charts) {
  byId("charts").append(element);
  area.addEventListener("pointermove", (event) => pointAt(area, event.clientX));
  area.addEventListener("keydown", (event) => {
    const by = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (by !== undefined) step(by);
  });
  for (const name of ["pointerleave", "blur"]) {
    area.addEventListener(name, () => {
      pointed = null;
      drawCharts();
    });
  }
}
new ResizeObserver(() => drawCharts()).observe(byId("charts"));
