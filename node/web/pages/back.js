// Makes the browser's Back go one step: it first closes what lies in front of a page.
//
// A layer is an open dialog, or a later step of a form, whose button back has `data-back`. A layer gets an entry in the
// history, with the address of its page. If a button closes the layer, the entry stays, and Back passes over it:
// removing it is asynchronous, and could undo the reader's next tap.

/** @type {string | null} The address of the present entry, if that is a layer's. */
let layerAddress = null;

/** @returns {any} */
const topLayer = () => [...document.querySelectorAll('dialog[open]')].at(-1)
  ?? [...document.querySelectorAll('main:not([aria-busy]) [data-back]')].find((button) => !button.closest('[hidden]'));

/**
 * Store something in the present entry of the history. Each page must, when it is shown.
 * @param {object} state
 */
export function keepState(state) {
  history.replaceState({ ...history.state, ...state }, '');
  layerAddress = history.state.isLayer ? location.hash : null;
}

export function watchLayers() {
  new MutationObserver(() => {
    if (!topLayer() || history.state?.isLayer) return;
    history.pushState(history.state, '');
    keepState({ isLayer: true });
  }).observe(document.body, { subtree: true, attributeFilter: ['open', 'hidden'] });
}

/** Close the top layer, if the browser has just gone back from its entry to its page. Return whether it has. */
export function leaveLayer() {
  if (location.hash !== layerAddress || !history.state || history.state.isLayer) return false;
  layerAddress = null;
  const layer = topLayer();
  if (!layer) history.back();
  else if (layer.matches('dialog')) layer.close();
  else layer.click();
  return true;
}
