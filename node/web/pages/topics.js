// The topics that a patient can keep private, and which of their exclusions do so.
import { actorsOf, isStanding, isToRead } from './names.js';

/**
 * `codes` are the values of `caretrace consent exclude --sensitivity`, and `labels` all that they include, in the command's
 * order. A topic has at most two codes: then its exclusion has room for the tags of 16 hospitals.
 * @typedef {{ name: string, codes: string[], labels: string[], categories: string[] }} Topic
 */

/** @type {(name: string, codes: string[], labels?: string[], categories?: string[]) => Topic} */
const topic = (name, codes, labels = codes, categories = []) => ({ name, codes, labels, categories });

// The codes and labels are HL7's sensitivity labels. In an exclusion, a label is hidden in `tags` (js/labels.js).
// Genetic results are a category of records instead.
export const TOPICS = [
  topic('mental', ['MH', 'EMOTDIS'], ['MH', 'PSY', 'PSYTHPN', 'EMOTDIS']),
  topic('substances', ['SUD'], ['SUD', 'ETHUD', 'OPIOIDUD', 'ETH']),
  topic('hiv', ['HIV']),
  topic('infections', ['STD']),
  topic('sexuality', ['SEX']),
  topic('pregnancy', ['PREGNANT']),
  topic('violence', ['VIO'], ['VIO', 'SDV', 'MST']),
  topic('cognition', ['COGN', 'DVD']),
  topic('inherited', ['GDIS'], ['GDIS', 'SICKLE', 'SCA']),
  topic('genetics', [], [], ['genetics']),
];

// `TELLS_TOPIC` of caretrace/protocol/codes.py, in hexadecimal.
const TELLS_TOPIC = '43542f666f7200000000000000000002';

/**
 * Whether an exclusion names a topic that her other hospitals may not learn. They then hide all sensitive topics.
 * @param {any} exclusion
 */
export const isUntold = ({ provision }) => provision.tags.length > 0 && !provision.tags.includes(TELLS_TOPIC);

/** @type {(some: string[], all: string[]) => boolean} */
const within = (some, all) => some.every((each) => all.includes(each));

/**
 * The topics that these labels cover completely, and the remaining labels.
 * @param {string[]} labels
 */
export function topicsOf(labels) {
  const topics = TOPICS.filter((each) => each.labels.length > 0 && within(each.labels, labels));
  return { topics, otherLabels: labels.filter((label) => !topics.some((each) => each.labels.includes(label))) };
}

/**
 * Whether an exclusion keeps everybody from reading all of a topic now.
 * Of a `withheld` one, a delegate sees only a part, so nothing can be promised.
 * @param {any} exclusion
 * @param {Topic} topic
 */
function coversAll({ status, withheld, provision }, { labels, categories }) {
  const { purposes = [], records, provisions, days, tags } = provision;
  const isLimited = [actorsOf(provision), purposes, records, provisions].flat().length > 0 || days.start || days.end;
  return status === 'active' && !withheld && !isLimited && isToRead(provision)
    && (!tags.length || (labels.length > 0 && within(labels, provision.labels ?? [])))
    && (!provision.categories.length || (categories.length > 0 && within(categories, provision.categories)));
}

/**
 * Whether an exclusion says just what the switch of a topic says, so that the switch may end it.
 * @param {any} exclusion
 * @param {Topic} topic
 */
export function isSwitch(exclusion, topic) {
  const { actions = [], period, labels = [], categories } = exclusion.provision;
  return exclusion.kind === 'exclusion' && coversAll(exclusion, topic) && !actions.length && !period.end
    && labels.length === topic.labels.length && categories.length === topic.categories.length;
}

/**
 * What a patient's rules say about a topic. `own` are the exclusions of its switch. `isFixed`: a wider exclusion keeps
 * it private, whatever the switch says. `isPartly`: another one is about a part of it, or about some people.
 * @param {Topic} topic
 * @param {any[]} consents Each provision has the `labels` of its tags.
 */
export function stateOf(topic, consents) {
  const exclusions = consents.filter((each) => each.kind === 'exclusion' && isStanding(each));
  const covering = exclusions.filter((each) => coversAll(each, topic));
  const own = covering.filter((each) => isSwitch(each, topic));
  const isNamed = exclusions.some(({ provision }) => [...provision.labels ?? [], ...provision.categories]
    .some((each) => topic.labels.includes(each) || topic.categories.includes(each)));
  return {
    own, isOn: covering.length > 0, isFixed: covering.length > own.length, isPartly: isNamed && !covering.length,
    isInEmergencies: covering.some(({ emergency }) => emergency),
  };
}

/**
 * The records that the exclusion of a topic shuts.
 * @template {{ topics: string[] }} T
 * @param {Topic} topic
 * @param {T[]} records As `GET /v1/sensitive-records` lists them.
 */
export const recordsOf = ({ codes, categories }, records) =>
  records.filter(({ topics }) => [...codes, ...categories].some((code) => topics.includes(code)));
