// One chart over time: lines with a scale, and the figures of the time that is pointed at.

import { el, setAttribute, setChildren, setText, svg } from "./dom.js";
import { time } from "./format.js";

const MARGIN = { top: 8, right: 10, bottom: 20, left: 52 };
const GAP_S = 1;

export class Chart {
  // `lines`: { field, name, look }. `show` writes a figure. `scale` is linear or logarithmic.
  constructor({ title, lines, show, scale, least }) {
    this.lines = lines;
    this.show = show;
    this.isLog = scale === "log";
    this.least = least;
    this.time = el("span", { class: "chart-time" });
    this.legend = el("div", { class: "chart-legend" });
    this.picture = svg("svg", { "aria-hidden": "true" });
    this.grid = svg("g", { class: "grid" });
    this.marks = svg("g", { class: "marks" });
    this.curves = svg("g", { class: "curves" });
    this.hair = svg("path", { class: "hair" });
    this.picture.append(this.grid, this.marks, this.curves, this.hair);
    this.area = el("div", { class: "chart-area", role: "img", tabindex: 0 }, this.picture);
    const head = el("div", { class: "chart-head" }, el("h2", {}, title), this.time, this.legend);
    this.title = title;
    this.element = el("div", { class: "chart" }, head, this.area);
  }

  // Draws moments from `from` to `to`; `at` is the moment whose figures are shown.
  draw(moments, events, from, to, at) {
    const { clientWidth: width, clientHeight: height } = this.area;
    if (width === 0) return;
    setAttribute(this.picture, "viewBox", `0 0 ${width} ${height}`);
    const x = (when) =>
      MARGIN.left + ((when - from) / (to - from)) * (width - MARGIN.left - MARGIN.right);
    const ticks = this.isLog
      ? logTicks(this.values(moments), this.least)
      : linearTicks(this.values(moments), this.least);
    const y = this.heights(ticks, height);
    this.drawGrid(ticks, y, x, from, to, width, height);
    setChildren(
      this.marks,
      events,
      () => svg("path"),
      (mark, event) => {
        setAttribute(mark, "class", event.mood);
        setAttribute(
          mark,
          "d",
          `M${x(event.at_s).toFixed(1)} ${MARGIN.top}V${height - MARGIN.bottom}`,
        );
      },
    );
    setChildren(
      this.curves,
      this.lines,
      () => svg("path"),
      (path, line) => {
        setAttribute(path, "class", line.look);
        setAttribute(path, "d", curve(moments, line.field, x, y));
      },
    );
    const isPointed = at !== null && at !== moments.at(-1);
    setAttribute(
      this.hair,
      "d",
      isPointed ? `M${x(at.at).toFixed(1)} ${MARGIN.top}V${height - MARGIN.bottom}` : "",
    );
    this.drawLegend(at, isPointed);
  }

  values(moments) {
    return moments.flatMap((moment) => this.lines.map((line) => moment[line.field] ?? 0));
  }

  heights(ticks, height) {
    const own = this.isLog ? Math.log : (value) => value;
    const [low, high] = [own(ticks[0]), own(ticks.at(-1))];
    const room = height - MARGIN.top - MARGIN.bottom;
    return (value) => {
      const share = (own(Math.max(value, ticks[0])) - low) / (high - low);
      return height - MARGIN.bottom - Math.min(1, share) * room;
    };
  }

  drawGrid(ticks, y, x, from, to, width, height) {
    const times = timeTicks(from, to, width < 480 ? 2 : 6);
    const labels = [
      ...ticks.map((tick) => [MARGIN.left - 8, y(tick) + 4, "end", this.show(tick)]),
      ...times.map((when) => [x(when), height - 4, "middle", time(when, to - from < 200)]),
    ];
    const lines = ticks.map(
      (tick) => `M${MARGIN.left} ${y(tick).toFixed(1)}H${width - MARGIN.right}`,
    );
    const items = [{ d: lines.join("") }, ...labels];
    if (this.grid.firstChild === null) this.grid.append(svg("path"), svg("g"));
    setAttribute(this.grid.firstChild, "d", items[0].d);
    setChildren(
      this.grid.lastChild,
      labels,
      () => svg("text"),
      (label, [left, top, anchor, text]) => {
        setAttribute(label, "x", left.toFixed(1));
        setAttribute(label, "y", top.toFixed(1));
        setAttribute(label, "text-anchor", anchor);
        setText(label, text);
      },
    );
  }

  drawLegend(at, isPointed) {
    setText(this.time, isPointed ? time(at.at) : "");
    const make = () => el("span", {}, el("i"), el("span"), el("b"));
    setChildren(this.legend, this.lines, make, (entry, line) => {
      setAttribute(entry.children[0], "class", line.look);
      setText(entry.children[1], line.name);
      setText(entry.children[2], at === null ? "–" : this.show(at[line.field]));
    });
    const figures = this.lines.map(
      (line) => `${line.name} ${at === null ? "unknown" : this.show(at[line.field])}`,
    );
    setAttribute(this.area, "aria-label", `${this.title}: ${figures.join(", ")}`);
  }
}

// The time that is shown at a place of the window.
export const timeAt = (area, clientX, { from, to }) => {
  const { left, width } = area.getBoundingClientRect();
  return (
    from + ((clientX - left - MARGIN.left) / (width - MARGIN.left - MARGIN.right)) * (to - from)
  );
};

// A line that has gaps where nobody knows what happened, or nothing did.
const curve = (moments, field, x, y) => {
  let path = "";
  let before = null;
  for (const moment of moments) {
    const value = moment[field];
    if (value !== null && value !== undefined) {
      const goesOn = before !== null && moment.from - before < GAP_S;
      path += `${goesOn ? "L" : `M${x(moment.from).toFixed(1)} ${y(value).toFixed(1)}L`}${x(moment.at).toFixed(1)} ${y(value).toFixed(1)}`;
    }
    before = value === null || value === undefined ? null : moment.at;
  }
  return path;
};

const linearTicks = (values, least) => {
  const most = Math.max(least, ...values);
  const rough = most / 3;
  const power = 10 ** Math.floor(Math.log10(rough));
  const step = [1, 2, 5, 10].map((each) => each * power).find((each) => each >= rough);
  const ticks = [0];
  while (ticks.at(-1) < most) ticks.push(ticks.at(-1) + step);
  return ticks;
};

const logTicks = (values, least) => {
  const above = values.filter((value) => value > 0);
  const low = Math.floor(Math.log10(Math.min(least, ...above)));
  const high = Math.max(low + 2, Math.ceil(Math.log10(Math.max(least, ...above))));
  return Array.from({ length: high - low + 1 }, (_, place) => 10 ** (low + place));
};

const timeTicks = (from, to, most) => {
  const step = [10, 30, 60, 180, 300].find((each) => (to - from) / each <= most) ?? 300;
  const ticks = [];
  for (let when = Math.ceil(from / step) * step; when < to - step / 6; when += step)
    ticks.push(when);
  return ticks.filter((when) => when > from + step / 4);
};
