// Small helpers for building the page. Text only ever enters the document as text.

const SVG = "http://www.w3.org/2000/svg";

/** Create an HTML element. Properties starting with "on" are listeners, others attributes; children may be strings. */
export function html(tag, properties = {}, ...children) {
  return build(document.createElement(tag), properties, children);
}

/** Create an SVG element. */
export function svg(tag, properties = {}, ...children) {
  return build(document.createElementNS(SVG, tag), properties, children);
}

function build(element, properties, children) {
  for (const [name, value] of Object.entries(properties)) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else set(element, name, value);
  }
  element.append(...children);
  return element;
}

/** Set an attribute if its value differs. Null, undefined and false remove it. */
export function set(element, name, value) {
  if (value === null || value === undefined || value === false) {
    if (element.hasAttribute(name)) element.removeAttribute(name);
  } else if (element.getAttribute(name) !== String(value)) {
    element.setAttribute(name, value === true ? "" : value);
  }
}

/** Set an element's text if it differs. */
export function say(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/** Give a parent one child per item. Existing children are reused, which preserves the focus. */
export function each(parent, items, make, update) {
  while (parent.children.length > items.length) parent.lastElementChild.remove();
  items.forEach((item, place) => {
    const child = parent.children[place] ?? parent.appendChild(make(place));
    update(child, item, place);
  });
}

/** Let the arrow keys move between the buttons of a table or list, so that it needs only one tab stop. */
export function moveByArrows(parent) {
  const steps = {
    ArrowUp: (item) => neighbour(item, "previousElementSibling"),
    ArrowDown: (item) => neighbour(item, "nextElementSibling"),
    ArrowLeft: (item) => item.cellIndex && item.previousElementSibling,
    ArrowRight: (item) => item.cellIndex >= 0 && item.nextElementSibling,
  };
  parent.addEventListener("keydown", (event) => {
    let item = event.target.closest("td, th, li");
    const step = event.shiftKey ? null : steps[event.key];
    if (!step || (item.cellIndex === undefined && /Left|Right/.test(event.key))) return;
    do item = step(item);
    while (item && item.firstElementChild.disabled);
    if (item) item.firstElementChild.focus();
    event.preventDefault();
    event.stopPropagation();
  });
}

/** Return the list item or the cell above or below one. */
function neighbour(item, sibling) {
  if (item.cellIndex === undefined) return item[sibling];
  return item.parentElement[sibling]?.children[item.cellIndex];
}

/** Return a key listener that makes an SVG element act as a button. */
export function pressed(act) {
  return (event) => {
    if (event.key !== "Enter" && event.key !== " ") return;
    event.preventDefault();
    event.stopPropagation();
    act(event);
  };
}
