// An HL7 v2 stop or hold may name only its order. Its day and reason are then an excerpt, which belongs on the medicine's line.
import { excerptOf, extensionsOf, partOf, senderOf } from './derived.js';
import { grouped, inOrderOfAge, list } from './entries.js';
import { written } from './notes.js';

/** @typedef {import('./contents.js').Entry} Entry */

/** @type {(excerpt: Entry) => string} */
function orderOf(excerpt) {
  const [order = {}] = extensionsOf(excerpt.resource, 'order');
  return [senderOf(excerpt), partOf(order, 'number').valueString, partOf(order, 'status').valueCode].join('\n');
}

/**
 * Return the medicines with such excerpts as notes, and the records that are `quoted` so.
 * @param {Entry[]} medicines
 * @param {Entry[]} entries All that are not withdrawn.
 */
export function withOrderNotes(medicines, entries) {
  /** @type {Map<string, Entry[]>} */
  const byOrder = grouped(entries.filter((each) => excerptOf(each) === 'order-status').sort(inOrderOfAge), orderOf);
  /** @type {Set<string>} */
  const quoted = new Set();
  const noted = medicines.map((medicine) => {
    const { resource } = medicine;
    const excerpts = byOrder.get([senderOf(medicine), list(resource.identifier)[0]?.value, resource.status].join('\n'));
    if (!excerpts) return medicine;
    for (const { record } of excerpts) quoted.add(record);
    const added = excerpts.map((each) => ({ text: written(each).text.replaceAll('\n', '; ') }));
    return { ...medicine, resource: { ...resource, note: [...added, ...list(resource.note)] } };
  });
  return { noted, quoted };
}
