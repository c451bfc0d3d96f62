// Offers packs to scan at the tour's pharmacy counter. The address has their labels and barcodes as `?pack=LABEL|BARCODE`.
const packs = new URLSearchParams(location.search).getAll('pack').map((each) => each.split('|'));
const main = document.querySelector('main');

/** @param {HTMLInputElement} field */
function offerPacks(field) {
  const row = Object.assign(document.createElement('p'), { id: 'sample-packs', className: 'row' });
  for (const [label, code] of packs) {
    const scan = () => Object.assign(field, { value: code }).dispatchEvent(new KeyboardEvent('keydown', { key: 'Enter', bubbles: true }));
    row.append(Object.assign(document.createElement('button'), { className: 'plain', textContent: label, onclick: scan }));
  }
  field.closest('.scan')?.after(row);
}

if (packs.length && main) {
  new MutationObserver(() => {
    const field = main.querySelector('#scan');
    if (field instanceof HTMLInputElement && !main.querySelector('#sample-packs')) offerPacks(field);
  }).observe(main, { childList: true, subtree: true });
}

export {};
