// DOM helpers. External data is always inserted as text, never as markup.

const SVG = 'http://www.w3.org/2000/svg';

export const find = (id) => document.getElementById(id);

const present = (children) => children.flat(Infinity).filter((child) => child != null && child !== false);

/// An attribute such as `onclick` is a listener.
function make(create, name, attributes, children) {
  const element = create(name);
  for (const [key, value] of Object.entries(attributes || {})) {
    if (key.startsWith('on')) element.addEventListener(key.slice(2), value);
    else if (value != null && value !== false) element.setAttribute(key, value);
  }
  element.append(...present(children));
  return element;
}
export const el = (name, attributes, ...children) => make((n) => document.createElement(n), name, attributes, children);
export const svg = (name, attributes, ...children) => make((n) => document.createElementNS(SVG, n), name, attributes, children);

/// Makes `old` equal to `wanted`, touching only what differs.
function change(old, wanted) {
  if (old.nodeType !== wanted.nodeType || old.nodeName !== wanted.nodeName) return old.replaceWith(wanted);
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== wanted.data) old.data = wanted.data;
    return;
  }
  for (const { name } of [...old.attributes]) if (!wanted.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of wanted.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  const [before, after] = [[...old.childNodes], [...wanted.childNodes]];
  after.forEach((child, at) => (before[at] ? change(before[at], child) : old.append(child)));
  before.slice(after.length).forEach((child) => child.remove());
}

/// Updates an element in place, preserving focus and selection.
export function fill(id, ...children) {
  const old = find(id);
  const wanted = old.cloneNode(false);
  wanted.append(...present(children));
  change(old, wanted);
}

export const put = (element, ...children) => element.replaceChildren(...present(children));
