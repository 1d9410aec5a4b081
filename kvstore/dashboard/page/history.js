// The last quarter of an hour, as the charts show it.

const KEPT_S = 900;
const KINDS = ["read", "write", "scan"];

export const moments = [];

// Takes rows of the server, and returns the end of the last one; null without any.
export const addMoments = (rows, now) => {
  for (const [at, took, refused, ...figures] of rows) {
    const moment = { at, from: at - took, refused };
    KINDS.forEach((kind, place) => {
      const [rate, p50, p99] = figures.slice(place * 3, place * 3 + 3);
      Object.assign(moment, { [`${kind}s`]: rate, [`${kind}_p50`]: p50, [`${kind}_p99`]: p99 });
    });
    moments.push(moment);
  }
  while (moments.length && moments[0].from < now - KEPT_S) moments.shift();
  return moments.at(-1)?.at ?? null;
};
