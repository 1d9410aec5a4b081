// Figures as people read them.

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];
const NONE = "–";

export const NOT_KNOWN = "Unknown until the nodes report again.";

export const number = (value) => {
  if (value === null || value === undefined) return NONE;
  if (value >= 1e6) return `${(value / 1e6).toFixed(1)} M`;
  if (value >= 100 || Number.isInteger(value)) return Math.round(value).toLocaleString("en-US");
  return value.toFixed(value < 10 ? 1 : 0);
};

export const bytes = (value) => {
  if (value === null || value === undefined) return NONE;
  let unit = 0;
  while (value >= 1024 && unit < UNITS.length - 1) {
    value /= 1024;
    unit += 1;
  }
  return `${value >= 100 || unit === 0 ? Math.round(value) : value.toFixed(1)} ${UNITS[unit]}`;
};

export const milliseconds = (value) => {
  if (value === null || value === undefined) return NONE;
  if (value >= 1000) return `${(value / 1000).toFixed(1)} s`;
  return `${value >= 10 ? Math.round(value) : value.toFixed(1)} ms`;
};

export const percent = (value) =>
  value === null || value === undefined
    ? NONE
    : `${(value * 100).toFixed(value > 0 && value < 0.0995 ? 1 : 0)}%`;

export const duration = (seconds) => {
  if (seconds === null || seconds === undefined) return NONE;
  if (seconds < 100) return `${Math.round(seconds)} s`;
  if (seconds < 6000) return `${Math.round(seconds / 60)} min`;
  if (seconds < 48 * 3600) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} days`;
};

export const time = (seconds, withSeconds = true) =>
  new Date(seconds * 1000).toLocaleTimeString("en-GB", {
    hour: "2-digit",
    minute: "2-digit",
    second: withSeconds ? "2-digit" : undefined,
  });

export const count = (value, one, many) => `${number(value)} ${value === 1 ? one : many}`;

// Whether a node in this state serves none of its partitions.
export const isOut = (state) => ["down", "rejoining", "outdated", "frozen"].includes(state);
