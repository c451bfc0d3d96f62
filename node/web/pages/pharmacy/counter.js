// The pharmacy counter: scan a pack, see what it is and whether it may be given out, and give it out.
//
// This file connects the scanner, the node and the page. till.js has the packs and their states. js/wedge.js reads a
// scanner that types like a keyboard, and says whether it is `sure` of the characters.
import { parseDid } from '../../js/bytes.js';
import { get, post } from '../../js/node.js';
import { listen } from '../../js/wedge.js';
import { words } from '../../words/words.js';
import { html, omitted, render } from '../template.js';
import { h } from '../view.js';
import { custodyPart } from './custody.js';
import { feedOf, framed } from './frame.js';
import { noticeList } from './notices.js';
import { nextStep, packList, recipientBar } from './pack_list.js';
import { recipientSearch, wardChoice } from './recipient.js';
import { camera, scannerSetup } from './scanners.js';
import { reportButton } from './suspect_report.js';
import { Till } from './till.js';
import { verdict } from './verdict.js';

/** @typedef {import('./goods.js').Here} Here */

/**
 * The codes that this tab keeps for one person. Some private windows keep nothing, and the page works without them.
 * @param {Here} here
 */
function keptCodes({ me }) {
  const key = `caretrace.counter.packs.${me.did}`;
  return {
    read() { try { return JSON.parse(sessionStorage.getItem(key) ?? '[]'); } catch { return []; } },
    /** @param {unknown} codes */
    write(codes) { try { sessionStorage.setItem(key, JSON.stringify(codes)); } catch { /* See above. */ } },
  };
}

/**
 * An unverified pack is dispensed like any other. It gets no colour: it may be the usual pack, but is not known to be good.
 * A pack is unverified if its manufacturer is no member, so that the ledger does not know it.
 * @param {import('./till.js').Verdict} found
 */
const withUnverified = (found) => (found.may_give_unverified ? { ...found, may_give: true, colour: '' } : found);

/**
 * @param {Here} here
 * @param {() => void} draw
 * @param {() => void} noticesChanged
 */
const tillOf = ({ me, names }, draw, noticesChanged) => new Till({
  draw,
  noticesChanged,
  async ask({ text, sure, handover, whose }) {
    const found = await get(me, '/v1/counter/scan', { text, handover, whose, sure: sure ? null : 'false' });
    if (found.given_by) await names.look([found.given_by]);
    if (found.patient) await names.lookPatients([found.patient]);
    return withUnverified(found);
  },
  change: (act, pack) => post(me, `/v1/counter/${act}`, pack).then(withUnverified),
  checkPatient(did) {
    parseDid(did);
    // The code is enough. No scan waits for the name, which may have to come from another hospital.
    names.lookPatients([did]).then(draw, draw);
  },
});

/**
 * Nobody in this network can be told of a pack whose manufacturer is no member.
 * @param {Here} here
 * @param {Till} till
 */
const reportOf = (here, { display: { found } }) =>
  (found?.gtin && found.colour === 'red' && !('may_give_unverified' in found) ? reportButton(here, found) : omitted);

/** @param {Here} here */
export async function show(here) {
  const field = h('input', { id: 'scan', autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false' });
  // The button that was pressed is gone. On a phone, the field would open the keyboard over the verdict.
  const onclick = (/** @type {PointerEvent} */ { pointerType }) => pointerType !== 'touch' && field.focus({ preventScroll: true });
  const [answer, list, custody, kept] = [h('div', { onclick }), h('div', { onclick }), custodyPart(here), keptCodes(here)];
  // If this fails, the list's own next request says so.
  const till = tillOf(here, draw, () => notices.reload().catch(() => null));
  let [drawn, isRestored] = [till.display, false];
  function draw() {
    render(html`${recipientBar(here, till)}${verdict(here, till)}${reportOf(here, till)}${nextStep(here, till)}`, answer);
    render(packList(here, till), list);
    custody.showOf(till.display.found);
    if (isRestored || till.rows.length) kept.write(till.kept);
    // Notices may have pushed the patient and the verdict off the screen.
    if (drawn !== till.display) answer.scrollIntoView({ block: 'nearest' });
    drawn = till.display;
  }
  /** @type {import('./frame.js').Feed<import('./notices.js').Notices>} */
  const notices = await feedOf(here, '/v1/counter/notices', noticeList, () => till.refresh());
  await till.restore(kept.read()).then(() => { isRestored = true; }, (error) => till.tell({ colour: 'amber', error }));
  draw();
  const focus = () => field.focus({ preventScroll: true });
  const ward = await wardChoice(here, till, focus);
  listen(field, {
    scanned: (/** @type {string} */ text, /** @type {boolean} */ sure) => till.scanned({ text, sure }),
    entered: () => till.giveAll(),
    cancelled: () => till.clear(),
    taught: () => till.tell({ colour: '', sentence: 'counter.taught' }),
  });
  const { video, button } = camera((text) => till.scanned({ text, sure: true }, true));
  return framed('counter', html`
    ${notices.place}
    <div class="counter">
      <div>
        <div class="scan"><label class="field">${words('counter.field')}${field}</label>${button}</div>
        ${video}${answer}${custody.place}
      </div>
      <div>${recipientSearch(here, till, focus)}${ward}${list}${await scannerSetup()}</div>
    </div>`);
}
