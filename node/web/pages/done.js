// What a clinician did: the same lines that patients see.
import { getAccesses } from '../js/node.js';
import { time, words, wordsWith } from '../words/words.js';
import { counted, together } from './names.js';
import { h, lead, nothing } from './view.js';

const CAME = { denied: 'refused', opened: 'emergency', served: 'read', received: 'read' };

export async function show({ me, names }) {
  const { lines, isWhole } = await getAccesses(me, { practitioner: me.did, fold: false });
  // One sentence for what was done together: the same patient, the same outcome, the same minute.
  const own = lines.filter(({ action, actor }) => actor === me.did && ['read', 'emergency'].includes(action)).reverse();
  await names.lookPatients(own.map(({ patient }) => patient));
  const cameOf = ({ state }) => CAME[state] ?? 'permitted';
  const items = together(own, (line) => `${line.patient} ${cameOf(line)}`).map((same) => h('li', {},
    h('span', {}, wordsWith(`done.${cameOf(same[0])}`, {
      what: counted(same),
      patient: h('a', { href: `#patient/${encodeURIComponent(same[0].patient)}` }, names.patient(same[0].patient)),
    })), h('span', { class: 'soft' }, time(same[0].time), ' · ',
      h('a', { href: `#block/${same[0].height}/${same[0].transaction}` }, words('seen.proof')))));
  return [
    h('h1', {}, words('page.done')), lead(words(isWhole ? 'done.lead' : 'done.newer')),
    items.length ? h('ul', { class: 'card lines' }, items) : nothing(words('done.none')),
  ];
}
