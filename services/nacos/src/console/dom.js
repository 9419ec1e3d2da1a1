// Elements as plain values, and a function that brings the page to them. It changes only what differs, so focus, selection and
// scroll positions stay. All text becomes text nodes and attributes: nothing is parsed as HTML.

const SVG = "http://www.w3.org/2000/svg";
const SVG_TAGS = new Set(["svg", "path", "polyline", "circle"]);
/** Set as properties: their attributes are only the first values. */
const PROPERTIES = new Set(["value", "checked", "defaultValue"]);

/** An element. A `key` tells it from its siblings when their order changes. `focus` moves the focus to a new element. */
export function h(tag, props, ...children) {
  const shown = children.flat(Infinity).filter((child) => child != null && typeof child !== "boolean");
  return { tag, props: props ?? {}, children: shown };
}

/** Makes `wanted` the children of `parent`. */
export function render(parent, wanted) {
  const keyed = new Map();
  for (const node of parent.childNodes) {
    if (node.given?.key != null) keyed.set(node.given.key, node);
  }
  // Those that go leave first: an element that is moved would lose the focus.
  const kept = new Set(wanted.map((one) => one.props?.key));
  for (const [key, node] of keyed) {
    if (!kept.has(key)) node.remove();
  }
  let next = parent.firstChild;
  for (const one of wanted) {
    let node = typeof one === "object" && one.props.key != null ? keyed.get(one.props.key) : next;
    if (!fits(node, one)) {
      node = create(one);
    }
    // So do those without a key that stand in its way.
    while (node.parentNode === parent && next && next !== node && next.given?.key == null) {
      const rest = next.nextSibling;
      next.remove();
      next = rest;
    }
    if (node === next) {
      next = next.nextSibling;
    } else {
      parent.insertBefore(node, next);
    }
    update(node, one);
  }
  while (next) {
    const rest = next.nextSibling;
    next.remove();
    next = rest;
  }
}

function fits(node, one) {
  if (!node) return false;
  if (typeof one !== "object") return node.nodeType === Node.TEXT_NODE;
  return node.given?.tag === one.tag && node.given.key === one.props.key;
}

function create(one) {
  if (typeof one !== "object") return document.createTextNode("");
  const node = SVG_TAGS.has(one.tag) ? document.createElementNS(SVG, one.tag) : document.createElement(one.tag);
  node.given = { tag: one.tag, key: one.props.key, props: {} };
  // After the element is in the page.
  if (one.props.focus) queueMicrotask(() => node.focus());
  return node;
}

function update(node, one) {
  if (typeof one !== "object") {
    if (node.data !== String(one)) node.data = one;
    return;
  }
  const before = node.given.props;
  for (const name in before) {
    if (!(name in one.props)) set(node, name, null);
  }
  // Children first: a selection takes its value from its options.
  render(node, one.children);
  for (const [name, value] of Object.entries(one.props)) {
    if (value !== before[name]) set(node, name, value);
  }
  node.given.props = one.props;
}

function set(node, name, value) {
  if (name === "key" || name === "focus") return;
  if (name.startsWith("on")) {
    node[name] = value;
  } else if (PROPERTIES.has(name)) {
    if (node[name] !== value) node[name] = value ?? "";
  } else if (value == null || value === false) {
    node.removeAttribute(name);
  } else {
    node.setAttribute(name, value === true ? "" : value);
  }
}
