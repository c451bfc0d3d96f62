// Says under Records what is hidden: a word in its row, and a card with *Unhide* when it is opened.
//
// A record is hidden by a thing, which is a letter or an entry that she hid (hidden_things.js), or by an exclusion of a
// topic or a kind. `isFromStaff`: one of these binds everybody, and not only named people. Only then is it "hidden".
import { Account } from '../../js/account.js';
import { listed, words } from '../../words/words.js';
import { actorsOf, namedKinds } from '../names.js';
import { describeRecord } from '../record_description.js';
import { factList, iconBadge, linkRow, rowFace, rowList } from '../rows.js';
import { AccessList } from '../sharing/access_list.js';
import { unboundDelegates } from '../sharing/companions.js';
import { hiddenBy } from '../sharing/hidden.js';
import { nameOf } from '../sharing/recipients.js';
import { unique } from '../summary/entries.js';
import { isSwitch, TOPICS } from '../topics.js';
import { ask, closeDialogs, h } from '../view.js';
import { hiddenThings, isOf, readerOf, sourceOf, subjectAt, withholds } from './hidden_things.js';
import { hiddenFrom, unhideForm } from './unhide.js';

/**
 * @typedef {import('../../js/account.js').Rule} Rule
 * @typedef {import('./hidden_things.js').Thing} Thing
 * @typedef {import('./hidden_things.js').Subject} Subject
 */

/**
 * Who has access, if anything is hidden and this person may know it.
 * @param {any} here
 */
export async function fetchHidden(here) {
  if (!here.offers('allowed')) return undefined;
  const account = await Account.load(here);
  const hidesSome = (await account.allRules()).some((rule) => rule.kind === 'exclusion' && hiddenBy(rule).length);
  return hidesSome ? AccessList.load(here, Promise.resolve(account)) : undefined;
}

export class HiddenMarks {
  #file;
  #access;
  #newest;
  #records;
  #read;
  #things;

  /**
   * @param {import('../chart/contents.js').Contents} contents
   * @param {AccessList} access
   * @param {import('./news.js').Newest} [newest] Only the ledger has the tags by which a topic is hidden.
   */
  constructor({ file, records }, access, newest) {
    this.#file = file;
    this.#access = access;
    this.#newest = newest;
    this.#records = records;
    this.#read = readerOf(records);
    this.#things = hiddenThings(access.exclusions.filter(({ status }) => status === 'active'), this.#read);
  }

  /**
   * What keeps an open record from anybody.
   * @param {string} record
   */
  #stateOf(record) {
    const subject = subjectAt(this.#read(record) ?? { record }, this.#read);
    const things = this.#things.filter((thing) => withholds(thing, subject, this.#read));
    const { tags = [], categories = [] } = this.#newest?.records.get(record) ?? {};
    const { category, chart = this.#file.patient } = this.#file.listed.get(record);
    const own = [...tags, ...categories, category];
    const topics = this.#access.exclusions.filter((rule) => hiddenBy(rule).length && !actorsOf(rule.provision).length
      && [chart, this.#file.patient].includes(rule.charts[0]) && [...rule.provision.tags, ...rule.provision.categories].some((each) => own.includes(each)));
    return { subject, things, topics, isFromStaff: topics.length > 0 || things.some(({ isForAll }) => isForAll) };
  }

  /** @param {string} record */
  isHidden(record) {
    return this.#stateOf(record).isFromStaff;
  }

  /**
   * The word for the row of some records; empty if nothing hides them. "Hidden" is a promise, so it needs all of them.
   * @param {string[]} records
   */
  wordFor(records) {
    const states = records.map((record) => this.#stateOf(record));
    if (states.every(({ isFromStaff }) => isFromStaff)) return words('own.hidden');
    return states.some(({ things, topics }) => things.length || topics.length) ? words('own.partlyHidden') : '';
  }

  /** @type {(thing: Thing) => Thing & { title: string }} */
  #withTitle = (thing) => {
    const known = thing.subject && this.#read(thing.subject.record) && this.#file.listed.get(thing.subject.record);
    return { ...thing, title: known ? describeRecord(this.#file.here, known).title : words('own.another') };
  };

  /**
   * @param {Subject} subject
   * @param {Thing[]} things
   * @param {Rule[]} topics
   */
  #askToUnhide(subject, things, topics) {
    const { here } = this.#file;
    const own = things.filter((thing) => thing.isForAll && isOf(thing, subject, this.#read));
    ask(words('own.unhideTitle'), unhideForm(here, {
      own: own.map(this.#withTitle),
      others: things.filter((thing) => !own.includes(thing)).map(this.#withTitle),
      topics: topics.flatMap(hiddenBy),
      showResult: () => here.show(),
    }));
  }

  /**
   * The kinds of a letter's entries that are hidden with it, and those that are not.
   * @param {Subject} letter
   */
  #kindsIn(letter) {
    const facts = this.#records.filter((each) => this.#read(sourceOf(each))?.record === letter.record && !subjectAt(each, this.#read).isLetter);
    return [true, false].map((isHidden) =>
      namedKinds(unique(facts.filter(({ record }) => this.isHidden(record) === isHidden).map(({ category }) => category))));
  }

  /**
   * The card above the records of an opened row; null if nothing hides any. As in `wordFor`, "hidden" needs all of them.
   * @param {string[]} records
   * @param {() => unknown} hideMore
   */
  cardFor(records, hideMore) {
    const { here, listed: known } = this.#file;
    const states = records.map((record) => ({ record, ...this.#stateOf(record) }));
    const shown = states.find((each) => each.isFromStaff) ?? states.find((each) => each.things.length || each.topics.length);
    if (!shown) return null;
    const { record, subject, things, topics } = shown;
    const isFromStaff = states.every((each) => each.isFromStaff);
    const isPartly = shown.isFromStaff && !isFromStaff;
    const forAll = [...topics, ...things.filter(({ isForAll }) => isForAll).flatMap(({ rules }) => rules)];
    const isAlways = (isFromStaff ? forAll : things.flatMap(({ rules }) => rules)).some(({ emergency }) => emergency);
    const excluded = things.flatMap(({ rules }) => actorsOf(rules[0].provision));
    const readers = [
      ...unboundDelegates(this.#access, forAll).filter((did) => !excluded.includes(did)).map((did) => nameOf(here, did)),
      words('own.ownSystem', { hospital: here.names.hospital(known.get(record).custodian) }),
    ];
    const [hiddenToo, notHidden] = subject.isLetter ? this.#kindsIn(subject) : [];
    const whom = unique([isFromStaff && words('own.fromStaff'), ...things.map((thing) => hiddenFrom(here, thing))]).join('. ');
    const title = isPartly ? words('own.partlyHidden') : whom;
    const deed = words(isPartly ? 'own.repeatIsOpen' : isAlways ? 'own.alsoEmergency' : 'own.exceptEmergency');
    return h('section', { class: 'card hidden-state' },
      h('div', {}, rowFace({ badge: iconBadge('hide', 'off'), title, deed })),
      isFromStaff && factList([[words('own.hiddenToo'), hiddenToo], [words('own.notHidden'), notHidden], [words('own.stillOpen'), listed(readers)]]),
      rowList(topics.map(topicRow)),
      things.length > 0 && h('button', { class: 'unhide wide', onclick: () => this.#askToUnhide(subject, things, topics) }, words('own.unhide')),
      // Its hospital may have sent more of it since, or she may want to tick an allergy after all.
      shown.isFromStaff && h('button', { class: 'hide link', onclick: hideMore }, words('own.hideMore')));
  }
}

/** @param {Rule} rule */
function topicRow(rule) {
  const topic = TOPICS.find((each) => isSwitch(rule, each));
  return linkRow({ href: topic ? `#private/${topic.name}` : `#allowed/${rule.consent}`, onclick: closeDialogs }, {
    title: words('own.hiddenWith', { what: listed(hiddenBy(rule)) }),
  });
}
