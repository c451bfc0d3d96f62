// Scrolls a page in the tour's frame to the first mention of a name, which the address gives as `?spotlight=NAME`.
const wanted = new URLSearchParams(location.search).get('spotlight');
const main = document.querySelector('main');

/**
 * @param {HTMLElement} root
 * @param {string} text
 */
function firstWith(root, text) {
  const texts = document.createTreeWalker(root, NodeFilter.SHOW_TEXT);
  while (texts.nextNode()) {
    const { parentElement: found, textContent } = texts.currentNode;
    if (textContent?.includes(text) && found?.getClientRects().length) return found;
  }
  return null;
}

if (wanted && main) {
  const watching = new MutationObserver(() => {
    const found = main.hasAttribute('aria-busy') ? null : firstWith(main, wanted);
    if (!found) return;
    watching.disconnect();
    // Not scrollIntoView, which would also move the tour's page.
    scrollBy(0, found.getBoundingClientRect().top - innerHeight / 4);
  });
  watching.observe(main, { childList: true, subtree: true });
}
