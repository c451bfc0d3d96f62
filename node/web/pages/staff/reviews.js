// The signed reviews with the result of their check, what staff had the hospital sign, and what the officers have looked at.
import { day, time, words } from '../../words/words.js';
import { h, nothing, part, rows } from '../view.js';
import { accountWords, askNode, cut, facts, gapLines, heading, patientWords, printButton, scopeWords } from './officer.js';

const FOLDED_FROM = 6;

// A printout is evidence, so it has every verdict.
addEventListener('beforeprint', () => { for (const each of document.querySelectorAll('details.verdicts')) each.open = true; });

/** A review's list of verdicts. A long one is folded, and says how many there are of each kind. */
function verdicts(findings) {
  const list = h('ul', { class: 'lines' }, findings.map((each) => h('li', {},
    h('span', {}, words('unusual.look', { who: accountWords(each.account), patient: patientWords(each.patient) }), h('br'),
      h('strong', {}, words(`judged.${each.verdict}`)), ': ', each.reason),
    h('span', { class: 'soft' }, day(each.first)))));
  const kinds = [...new Set(findings.map(({ verdict }) => verdict))];
  const counts = kinds.map((kind) => `${words(`judged.${kind}`)}: ${findings.filter(({ verdict }) => verdict === kind).length}`);
  return findings.length < FOLDED_FROM ? list : h('details', { class: 'verdicts' }, h('summary', {}, counts.join(' · ')), list);
}

export async function show(here) {
  const found = await askNode(here, 'reviews', { limit: 30 });
  const signed = await askNode(here, 'signatures', { limit: 500 });
  const { notes, more } = await askNode(here, 'notes', { limit: 500 });
  return [
    heading('reviews', words('reviews.lead')),
    h('div', { class: 'stack' },
      h('p', { class: 'no-print' }, h('a', { href: '#judge' }, words('reviews.emergencies'))),
      !found.is_intact ? h('p', { class: 'card alarm', id: 'changed' }, words('reviews.changed'))
        : found.total ? h('p', { id: 'intact' }, words('reviews.intact')) : nothing(words('reviews.none')),
      found.lost_seals && h('p', { class: 'card alarm' }, words('reviews.lost')),
      found.reviews.map(card), cut(found.reviews.length, found.total), found.total > 0 && h('p', { class: 'row' }, printButton())),
    signed.signatures.length > 0 && h('section', { class: 'no-print', id: 'signatures' }, part(words('reviews.signatures')),
      h('div', { class: 'card' }, rows(signed.signatures, (each) => h('li', {},
        h('span', {}, words(`signedFor.${each.method}`, { who: each.name || each.sub })), h('span', { class: 'soft' }, time(each.time))))),
      signed.more && h('p', { class: 'soft' }, words('reviews.moreSignatures'))),
    h('section', { class: 'no-print', id: 'notes' }, part(words('reviews.notes')),
      h('div', { class: 'card' }, rows(notes, (note) => h('li', {},
        h('span', {}, words(`noted.${note.act}`, { who: note.officer.name }), ' ', [...note.patients.map(patientWords), ...note.accounts].join('; ')),
        h('span', { class: 'soft' }, time(note.time))))),
      more && h('p', { class: 'soft' }, words('reviews.moreNotes'))),
  ];
}

function card(review) {
  const { officer, problems } = review;
  return h('article', { class: problems.length ? 'card alarm stack' : 'card stack' },
    h('h2', {}, words('reviews.title', { number: review.number ?? '?', time: time(review.time) })),
    problems.map((problem) => h('p', {}, h('strong', {}, words(`altered.${problem}`)))),
    officer && facts([
      [words('reviews.by'), words(officer.logged_in ? 'reviews.loggedIn' : 'reviews.stated', { name: officer.name })],
      [words('officer.lines'), scopeWords(review.scope)],
      [words('unusual.looks'), words('reviews.counts', { unusual: review.listed, examined: review.findings.length + review.forgotten })],
      [words('reviews.note'), review.note],
      [words('reviews.ledger'), review.sealed_in === null ? words('reviews.unsealed') : words('reviews.sealed', { seal: review.sealed_in })],
      [words('reviews.digest'), h('span', { class: 'code' }, review.digest.replace(/.{8}/g, '$& '))],
    ]),
    officer && Object.keys(review.gaps).length > 0 && h('ul', { class: 'lines' }, gapLines(review.gaps)),
    review.findings.length > 0 && verdicts(review.findings),
    review.forgotten > 0 && h('p', { class: 'soft' }, words('reviews.forgotten', { count: review.forgotten })));
}
