// A patient's implants. They are no records: this hospital keeps the list, so that a recall reaches her.
//
// The hospital `may_record` her name with an implant only if she consents. If it `is_excluded`, no consent helps. The
// list is `withheld` from a frozen chart, and from a delegate from whom anything is hidden. `possibly`: the recall may
// not concern her device.
import { parseDid, utf8 } from '../js/bytes.js';
import { grant } from '../js/ledger.js';
import { get } from '../js/node.js';
import { stated, words } from '../words/words.js';
import { rowFace } from './rows.js';
import { html, omitted, render } from './template.js';
import { doing, save } from './view.js';

/**
 * @typedef {{ gtin: string, product?: { name: string, strength: string | null }, lot: string, serial: string | null,
 *   scanned: boolean, recalled: boolean, possibly: boolean, hospital: string, implanted: string }} Implant
 * @typedef {{ hospital: string, implants: Implant[], may_record: boolean, withheld: boolean, is_excluded: boolean }} Implants
 */

/** @param {Implant} implant */
export const implantName = ({ product }) => (product ? [product.name, product.strength].filter(Boolean).join(' ') : words('implants.unnamed'));

/**
 * @param {any} here
 * @param {Implant} implant
 */
function line({ names }, implant) {
  const { gtin, lot, serial, recalled } = implant;
  const hospital = names.hospital(implant.hospital);
  return html`<li class="still">${rowFace({
    title: implantName(implant),
    tone: 'red',
    deed: recalled && words(implant.possibly ? 'implants.possibly' : 'implants.recalled', { hospital }),
    note: html`${words('implants.recorded', { hospital, day: stated(implant.implanted.slice(0, 10)) })}<br>${
      words(implant.scanned ? 'implants.withSerial' : 'implants.label', { gtin, lot, serial })}`,
  })}</li>`;
}

/**
 * @param {any} here
 * @param {Implants} found
 * @param {() => Promise<void>} reload
 */
function permission({ me, network, patient, names, scopes }, found, reload) {
  const hospital = names.hospital(found.hospital);
  if (found.may_record) return html`<p class="soft" id="implants-allowed">${words('implants.allowed', { hospital })}</p>`;
  const refused = html`<p id="implants-refused">${words('implants.why', { hospital })} ${found.is_excluded ? words('implants.excluded') : ''}</p>`;
  if (found.is_excluded || (scopes && !scopes.includes('consent'))) return refused;
  const allow = doing(async () => {
    const forOther = patient === me.did ? null : parseDid(patient);
    // PATSFTY is HL7's code for the purpose of patient safety.
    await grant(me, network, { members: [found.hospital], actions: ['share'], purposes: ['PATSFTY'], categories: ['device'], patient: forOther });
    await reload();
  });
  return html`
    ${refused}
    <p class="no-print"><button id="allow-implants" @click=${allow}>${words('implants.allow', { hospital })}</button></p>`;
}

/**
 * @param {any} here
 * @param {Implants} found
 * @param {() => Promise<void>} reload
 */
export function implantList(here, found, reload) {
  const { implants, withheld } = found;
  const download = () => save(utf8(JSON.stringify(found, null, 1)), 'my-implants.json', 'application/json');
  return html`
    <div id="implants" class="apart tight">
      <h2>${words('implants.title', { hospital: here.names.hospital(found.hospital) })}</h2>
      ${implants.length ? html`<ul class="card rows">${implants.map((each) => line(here, each))}</ul>` : omitted}
      ${withheld || !implants.length ? html`<p>${words(withheld ? 'implants.withheld' : 'implants.none')}</p>` : omitted}
      ${permission(here, found, reload)}
      ${implants.length ? html`<p class="row soft no-print"><button @click=${download}>${words('implants.save')}</button> ${words('implants.apart')}</p>` : omitted}
    </div>`;
}

/**
 * @param {any} here
 * @returns {Promise<Implants>}
 */
export const fetchImplants = ({ me, patient }) => get(me, '/v1/products/patient-implants', { patient });

/**
 * Return a place that fills itself. No record waits for it.
 * @param {any} here
 */
export function ownImplants(here) {
  const place = document.createElement('div');
  async function load() {
    render(implantList(here, await fetchImplants(here), load), place);
  }
  load().catch(() => render(html`<p class="soft">${words('implants.failed')}</p>`, place));
  return place;
}
