// Elements without HTML: texts stay texts, whatever is in them.

const SVG = "http://www.w3.org/2000/svg";

const filled = (made, attributes, children) => {
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
};

export const byId = (id) => document.getElementById(id);

export const el = (name, attributes = {}, ...children) =>
  filled(document.createElement(name), attributes, children);

export const svg = (name, attributes = {}, ...children) =>
  filled(document.createElementNS(SVG, name), attributes, children);

// Touches nothing that stays as it is: a selection survives, and screen readers keep silent.
export const setText = (element, text) => {
  if (element.textContent !== text) element.textContent = text;
};

// Like setText, but shows what stands between backticks as code. A hash tag in braces is a user's
// text, and stays as it is.
export const setProse = (element, text) => {
  if (element.dataset.prose === text) return;
  element.dataset.prose = text;
  const parts = text.split(/(\{[^}]*\}|`[^`]+`)/);
  const isCode = (part, place) => place % 2 && part.startsWith("`");
  element.replaceChildren(
    ...parts.map((part, place) => (isCode(part, place) ? el("code", {}, part.slice(1, -1)) : part)),
  );
};

export const setAttribute = (element, name, value) => {
  if (element.getAttribute(name) !== String(value)) element.setAttribute(name, value);
};

// Keeps one child for each item, in order. `make` gives a new child, `fill` brings it up to date.
export const setChildren = (parent, items, make, fill) => {
  while (parent.children.length > items.length) parent.lastElementChild.remove();
  items.forEach((item, place) => {
    const child = parent.children[place] ?? parent.appendChild(make());
    fill(child, item, place);
  });
};
