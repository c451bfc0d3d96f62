// A lost key: two whom the patient chose before name another one, and seven days remain to object.
import { commit } from '../js/ledger.js';
import { get } from '../js/node.js';
import { listed, time, words } from '../words/words.js';
import { codeField } from './codes.js';
import { deskRecoveryCard, loadDeskRecoveryWords, PARTIES_MAX, saveRecoveryChoice } from './desk_recovery.js';
import { naming } from './naming.js';
import { doing, h, icon, lead, nothing, say, summary, sure } from './view.js';

const DESK_RECOVERY_SINCE = 6;

export async function show(here) {
  const { me, names } = here;
  const [person, { protocol }] = await Promise.all([get(me, `/v1/people/${me.did}`), get(me, '/v1/status'), loadDeskRecoveryWords()]);
  const { parties = [], under_way: underWay = [], shared_hospital: shared, desk } = person.recovery ?? {};
  const ownDesk = protocol.version >= DESK_RECOVERY_SINCE && (desk ?? person.present_member);
  await names.look(parties);
  const named = parties.map((did) => names.person(did).name);
  return [
    h('h1', {}, words('page.recovery')), lead(words(ownDesk ? 'deskRecovery.lead' : 'recovery.lead')),
    h('div', { class: 'stack' },
      underWay.map((each) => pending(here, each)),
      ownDesk && !underWay.length && deskRecoveryCard(here, { parties, desk }, ownDesk),
      shared && h('p', { class: 'card alarm', id: 'one-hospital' }, words('recovery.oneHospital', { hospital: names.hospital(shared) })),
      named.length ? h('section', { class: 'card tight', id: 'parties' }, h('p', {}, words(desk ? 'deskRecovery.chosen' : 'recovery.chosen', { who: listed(named) })),
        h('ul', { class: 'lines' }, parties.filter((did) => names.isUnnamed(did)).map((did) => h('li', {}, names.person(did).name, naming(here, did)))))
        : !desk && nothing(words('recovery.none')),
      summary(words(named.length ? 'recovery.others' : 'recovery.choose'), choosing(here, desk))),
  ];
}

/** Whether a patient has chosen people, or the desk, to help her back in. */
export const hasChosenHelp = ({ recovery }) => recovery?.parties.length > 0 || Boolean(recovery?.desk);

/** A warning that appears if the patient has chosen nobody. The page does not wait for it, and works without a connection. */
export function warningWithoutHelpers({ me, offers }) {
  const place = h('section', { class: 'card stack no-print', id: 'no-helpers', hidden: true }, h('p', {}, words('recovery.none')),
    h('p', {}, h('a', { class: 'button', href: '#recovery' }, words('recovery.choose'))));
  if (offers('recovery')) get(me, `/v1/people/${me.did}`).then((person) => { place.hidden = hasChosenHelp(person); }, () => null);
  return place;
}

/** Attack: those whom somebody chose take their key over. Who still has the key stops it with one button. */
function pending(here, { started_by: by, finishes, desk }) {
  const object = doing(async () => {
    say(words('app.signing'));
    await commit(here.me, here.network, 'identity.object_to_recovery', {});
    await here.show();
    say(words('recovery.stopped'));
  });
  const until = finishes && words('recovery.until', { time: time(finishes) });
  return h('section', { class: 'card alarm stack', id: 'pending' }, h('p', { class: 'kind' }, icon('alert'), words('recovery.pending')),
    h('p', {}, words('recovery.says', { who: here.names.person(desk ?? by).name })), until && h('p', {}, until),
    desk && h('p', {}, words('deskRecovery.stopEnds')),
    sure('object', words('recovery.stop'), words('recovery.stopAsk', { who: here.names.person(desk ?? by).name }), words('recovery.stopSure'), object));
}

function choosing(here, desk) {
  const fields = h('div', { class: 'stack' });
  const add = () => fields.append(codeField(`party${fields.childElementCount}`, words('recovery.person', { count: fields.childElementCount + 1 })));
  add();
  if (!desk) add();
  const more = h('button', { type: 'button', class: 'plain', onclick: () => {
    add();
    more.hidden = fields.childElementCount === PARTIES_MAX - (desk ? 1 : 0);
  } }, words('recovery.more'));
  const sign = doing(async (form) => {
    const parties = [...new FormData(form).values()].map((code) => code.trim());
    say(words('app.signing'));
    await saveRecoveryChoice(here, parties, desk);
    await here.show();
    say(words('recovery.set'));
  });
  return h('form', { class: 'stack', id: 'choose-parties', onsubmit: sign }, h('p', { class: 'soft' }, words(desk ? 'deskRecovery.hint' : 'recovery.hint')),
    fields, more, h('button', { class: 'main wide' }, words('recovery.sign')));
}
