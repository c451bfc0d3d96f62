// A clinician asks a patient for a consent.
import { askFor } from '../js/requests.js';
import { nowS } from '../js/node.js';
import { words } from '../words/words.js';
import { SPANS, whatChoices } from './let_in.js';
import { USUAL } from './scope.js';
import { choice, doing, h, lead, say } from './view.js';

const DAY_S = 86_400;

export async function show(here) {
  const patient = here.argument; // As when a physician opens records in an emergency.
  await here.names.lookPatients([patient]);
  const ask = doing(async (form) => {
    const { what, days, words: said } = Object.fromEntries(new FormData(form));
    say(words('app.signing'));
    const untilS = nowS() + Number(days) * DAY_S;
    await askFor(here.me, here.network, patient, { categories: what.split(' ').filter(Boolean), untilS, said });
    if (await here.go('patient', patient)) say(words('ask.done'));
  });
  return [
    h('h1', {}, words('page.ask')), h('p', { id: 'whose' }, here.names.patient(patient)), lead(words('ask.lead')),
    h('form', { class: 'side-by-side', id: 'ask', onsubmit: ask },
      h('fieldset', {}, h('legend', {}, words('letIn.what')), whatChoices(USUAL, '', words('ask.allRecords'))),
      h('fieldset', {}, h('legend', {}, words('letIn.howLong')),
        SPANS.map(([key, days], i) => choice('days', days, words(key), null, i === 0))),
      h('div', { class: 'stack' },
        h('label', { class: 'field' }, words('ask.words'), h('span', { class: 'soft' }, words('glass.wordsHint')),
          h('textarea', { name: 'words', required: true, maxlength: 500 })),
        h('button', { class: 'main wide' }, words('ask.sign')))),
  ];
}
