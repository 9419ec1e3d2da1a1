// Makes one action of a double click, a double tap, or a key that is held. The first click often
// puts another button in the same place, such as "Publish" after "Review changes".

/** Not all browsers count taps. Two that are this close in time and place are a double tap. */
const DOUBLE_TAP_MS = 400;
const DOUBLE_TAP_PIXELS = 24;

/** @type {PointerEvent | undefined} */
let lastTap;

/** @param {PointerEvent} click */
function isDoubleTap(click) {
  const last = lastTap;
  lastTap = click.pointerType === "touch" ? click : undefined;
  if (!last || !lastTap) return false;
  const distance = Math.hypot(click.clientX - last.clientX, click.clientY - last.clientY);
  return click.timeStamp - last.timeStamp < DOUBLE_TAP_MS && distance < DOUBLE_TAP_PIXELS;
}

/** @param {Event} event */
function ignore(event) {
  if (!(event.target instanceof Element && event.target.closest("a, button"))) return;
  event.preventDefault();
  event.stopPropagation();
}

export function ignoreRepeats() {
  addEventListener("click", (event) => (isDoubleTap(event) || event.detail > 1) && ignore(event), true);
  addEventListener("keydown", (event) => event.repeat && event.key === "Enter" && ignore(event), true);
}
