// Creates and changes elements. Texts from other machines only ever become text, never markup.

export const $ = id => document.getElementById(id);

const build = (element, attributes, children) => {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
};

/** Creates an HTML element. */
export const html = (name, attributes = {}, ...children) =>
  build(document.createElement(name), attributes, children);

/** Creates an SVG element. */
export const svg = (name, attributes = {}, ...children) =>
  build(document.createElementNS('http://www.w3.org/2000/svg', name), attributes, children);

/** Changes a text only if it is different, so that screen readers don't repeat it. */
export const say = (element, text) => {
  if (element.textContent !== text) element.textContent = text;
};

/** Returns the children for a text that has commands in backticks. */
export const withCode = text => text.split(/`([^`]+)`/).map((part, n) => (n % 2 ? html('code', {}, part) : part));

/** Changes attributes only if they are different. */
export const set = (element, attributes) => {
  for (const [name, value] of Object.entries(attributes)) {
    if (element.getAttribute(name) !== String(value)) element.setAttribute(name, value);
  }
};

export const number = value => value.toLocaleString('en');

export const clock = time => {
  const date = new Date(time), isToday = date.toDateString() === new Date().toDateString();
  return isToday ? date.toLocaleTimeString('en-GB') : date.toLocaleDateString('en-GB', { day: 'numeric', month: 'short' });
};

/** Describes an entry of `framework_versions`. A node that does not respond has no entry, and gets no text. */
export const frameworkVersion = version => (version === null ? 'older than 0.1.3' : version ?? '');
