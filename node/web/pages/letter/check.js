// A clinician says what a scan of her own hospital is about. Until then, it counts as having each topic that its patient hides.
import { get, post } from '../../js/node.js';
import { loadWordsOf, words } from '../../words/words.js';
import { TOPICS } from '../topics.js';
import { doing, h, say, several } from '../view.js';

/** @type {Record<string, string>} The label that the node gives a letter about a topic, where that is not the topic's first code. */
const LABELS = { mental: 'PSY', violence: 'SDV', genetics: 'genetics' };

/**
 * @param {any} me
 * @param {string} path
 * @param {HTMLElement} place
 */
function checkForm(me, path, place) {
  const save = h('button', { class: 'main' }, words('scan.noTopic'));
  const chosenIn = (/** @type {HTMLFormElement} */ form) => new FormData(form).getAll('topic');
  const onchange = (/** @type {any} */ { currentTarget }) => {
    save.textContent = words(chosenIn(currentTarget).length ? 'scan.saveTopics' : 'scan.noTopic');
  };
  const onsubmit = doing(async (/** @type {HTMLFormElement} */ form) => {
    const topics = chosenIn(form);
    await post(me, path, { topics });
    const done = h('p', { tabindex: '-1' }, words(topics.length ? 'scan.labelled' : 'scan.released'));
    say('');
    place.replaceChildren(done);
    done.focus();
  });
  const choices = TOPICS.map(({ name, codes }) => several('topic', LABELS[name] ?? codes[0], words(`topic.${name}`)));
  return h('form', { class: 'stack', onchange, onsubmit }, h('p', {}, words('scan.why')),
    h('fieldset', {}, h('legend', {}, words('scan.topics')), choices), h('div', { class: 'row' }, save));
}

/**
 * Fill a place with the form, if the record is a scan that this reader may check.
 * @param {any} me
 * @param {string} record
 * @param {HTMLElement} place
 */
export async function offerCheck(me, record, place) {
  const path = `/v1/records/${record}/check`;
  const [{ unchecked }] = await Promise.all([get(me, path), loadWordsOf('scans')]);
  if (unchecked) place.append(h('details', {}, h('summary', {}, words('scan.check')), checkForm(me, path, place)));
}
