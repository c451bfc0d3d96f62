// The list of work for each recall: clear the shelf, and tell the patients and wards that got the packs.
//
// A `Recall` is about one lot. An `EnteredRecall` is a published one that staff have typed in (recall_form.js). Only
// that has `lots`. Its `byLot` are its lots, each with the tasks whose `entered_as` names it. So two cards may show one
// task. Once it is `undone`, its tasks are the callbacks. Level 1 is the most serious class.
// A task's `kind` is 'shelf', 'patient', 'callback' (contacted by mistake), 'unnamed' (packs whose patient cannot be
// named), or 'ward'. The patients in `possibly` may be unaffected, and those in `returned` have brought their packs back.
import { mrnValue } from '../../js/mrn.js';
import { get, post } from '../../js/node.js';
import { encodeSpreadsheet } from '../../js/spreadsheet.js';
import { time, words } from '../../words/words.js';
import { contactLinks } from '../contacts.js';
import { html, omitted } from '../template.js';
import { save, say, sure } from '../view.js';
import { feedOf, framed, trying } from './frame.js';
import { productName } from './goods.js';
import { recallForm } from './recall_form.js';
import { noteButtons, noteWords, staffName } from './recall_notes.js';

/**
 * @typedef {import('./recall_notes.js').NamedHere} Here
 * @typedef {import('./notices.js').Notices} Notices
 * @typedef {import('./frame.js').Feed<Notices>} Feed
 * @typedef {{ serial: string | null, given: string, given_by: string | null, is_implant?: boolean, is_returned?: boolean }} Pack
 * @typedef {{ task: string, kind: string, who: string | null, done: string | null, done_by: string | null,
 *   packs?: Pack[], number?: string, contacts?: import('../contacts.js').Contact[],
 *   notes?: import('./recall_notes.js').Note[], entered_as?: string[], lot?: string, contacted?: string,
 *   contacted_by?: string | null }} Task
 * @typedef {object} Recall
 * @property {string} gtin
 * @property {import('./goods.js').Product | null} product
 * @property {string} lot
 * @property {number | null} level
 * @property {number} [packs_level]
 * @property {string[]} [reasons]
 * @property {string[]} shelf
 * @property {number} recalled_packs
 * @property {string[]} patients
 * @property {string[]} possibly
 * @property {string[]} [returned]
 * @property {number} [unnamed]
 * @property {Task[]} tasks
 * @property {string} [entered_as]
 * @typedef {Pick<Recall, 'gtin' | 'product' | 'level' | 'reasons' | 'tasks'>
 *   & { recall: string, lots: string[], all_lots: boolean, reference: string, entered: string, entered_by: string | null,
 *   undone?: string, byLot?: Recall[] }} EnteredRecall
 */

const OWN_WARD = 'Counter'; // As in node/hospital/supply_chain/dispensing.py.
const COLUMNS = ['stock.product', 'stock.gtin', 'goods.lot', 'recalls.notice', 'recallForm.class', 'recalls.reason', 'recalls.task',
  'recalls.mrn', 'recalls.phone', 'stock.packs', 'recalls.notes', 'recalls.markDone'];

/**
 * Return each recall once, the most serious first. One that was entered here includes its lots.
 * @param {Notices} notices
 * @returns {(Recall | EnteredRecall)[]}
 */
export function recallsOf({ recalls, entered = [], undone = [] }) {
  const joined = entered.map((each) => {
    const lots = recalls.map((lot) => ({ ...lot, tasks: lot.tasks.filter((task) => task.entered_as?.includes(each.recall)) }));
    return { ...each, byLot: lots.filter(({ tasks }) => tasks.length) };
  });
  const others = recalls.filter((lot) => !entered.some(({ recall }) => recall === lot.entered_as));
  return [...others, ...joined, ...undone].sort((a, b) => (a.level ?? 0) - (b.level ?? 0));
}

/** @type {(recall: Recall | EnteredRecall) => (Recall | EnteredRecall)[]} */
const withLots = (recall) => ('lots' in recall ? [recall, ...recall.byLot ?? []] : [recall]);
/** @param {Recall | EnteredRecall} recall */
const tasksOf = (recall) => withLots(recall).flatMap(({ tasks }) => tasks);
/** @param {Recall | EnteredRecall} recall */
export const openTasks = (recall) => tasksOf(recall).filter(({ done }) => !done).length;
/** @param {Recall | EnteredRecall} recall */
export function classOf(recall) {
  if ('undone' in recall) return words('recalls.wasUndone');
  if (recall.level) return words('recalls.class', { level: recall.level });
  const level = 'packs_level' in recall && recall.packs_level;
  return level ? words('recalls.classOfPacks', { level }) : words('recalls.ofPacks');
}

/**
 * What a task asks for: its `title`, and the `hints` below it.
 * @param {Here} here
 * @param {Recall | EnteredRecall} recall
 * @param {Task} task
 * @returns {{ title: string, hints: string[], isOfPatient?: boolean, mrn?: string }}
 */
function describe(here, recall, task) {
  const { kind, who, number, packs = [], contacted, contacted_by: by = null } = task;
  const before = contacted ? [words('recalls.contactedBefore', { when: time(contacted), who: staffName(here, by) })] : [];
  /** @param {string[]} hints */
  function ofPatient(hints) {
    const mrn = number ?? here.names.nameOnFile(who).number;
    return { title: `${words('recalls.tell')} ${here.names.patient(who)}`, hints: [...hints, ...before], isOfPatient: true, mrn: mrn && mrnValue(mrn) };
  }
  if ('lots' in recall) {
    return recall.undone ? ofPatient([words('recalls.callbackUndone')]) : { title: words('recalls.checkShelf'), hints: [words('recalls.notCounted')] };
  }
  const { shelf, recalled_packs: count } = recall;
  if (kind === 'shelf') {
    const serials = [...shelf, ...(shelf.length < count ? ['…'] : [])].join(', ');
    return { title: words('recalls.clear', { count }), hints: [shelf.length ? words('recalls.serials', { serials }) : words('recalls.wholeLot')] };
  }
  if (kind === 'unnamed') return { title: words('recalls.unnamed', { count: recall.unnamed }), hints: [words('recalls.unnamedWhy')] };
  if (kind === 'ward') return { title: words(who === OWN_WARD ? 'recalls.withoutCode' : 'recalls.ward', { ward: who }), hints: before };
  const returned = packs.some((each) => each.is_implant) ? 'recalls.wasImplanted' : 'recalls.returned';
  return ofPatient([
    ...(kind === 'callback' ? [words('recalls.callback')] : []),
    ...(recall.returned?.includes(who ?? '') ? [words(returned)] : []),
    ...(recall.possibly.includes(who ?? '') ? [words('recalls.possibly')] : []),
  ]);
}

/** @param {Recall | EnteredRecall} recall */
const reasonsOf = ({ reasons = [] }) => reasons.map((reason) => words(`recallReason.${reason}`));

/**
 * The lot of a task in an entered recall's card. If another recall of that lot says more, the patient must hear that.
 * @param {Recall | EnteredRecall} card
 * @param {Recall | EnteredRecall} recall
 * @param {Task} task
 */
function lotWords(card, recall, task) {
  const lot = 'lot' in recall ? recall.lot : task.lot;
  if (!lot || !('lots' in card)) return null;
  const [ofCard, ofLot] = [card, recall].map((each) => [classOf(each), ...reasonsOf(each)].join(' · '));
  return `${words('goods.lot')} ${lot}${ofCard === ofLot ? '' : ` · ${words('recalls.withOthers', { recall: ofLot })}`}`;
}

/** @type {(here: Here, pack: Pack) => string} */
function packWords(here, { serial, given, given_by: by, is_implant: isImplant, is_returned: isReturned }) {
  const dispensed = by ? 'counter.givenBy' : 'counter.given-here';
  return [
    serial && `${words('goods.serial')} ${serial} ·`,
    isReturned && words(isImplant ? 'recalls.implantRemoved' : 'recalls.packReturned'),
    words(isImplant ? 'recalls.implanted' : dispensed, { who: by && staffName(here, by), when: time(given) }),
  ].filter(Boolean).join(' ');
}

/** @type {(here: Here, task: Task) => string | null} */
const doneWords = (here, { done, done_by: by }) =>
  done && words('recalls.doneBy', { when: time(done), who: staffName(here, by) });

/**
 * @param {Here} here
 * @param {Feed} feed
 * @param {Recall | EnteredRecall} card
 * @param {Recall | EnteredRecall} recall
 * @param {Task} task
 */
function taskLine(here, feed, card, recall, task) {
  const lot = lotWords(card, recall, task);
  const { done, contacts = [] } = task;
  const { title, hints, isOfPatient, mrn } = describe(here, recall, task);
  const mark = trying(() => feed.change('/v1/counter/tasks', { task: task.task, done: !done }));
  return html`
    <li class="${task.kind} ${done ? 'done' : ''}">
      <div><b>${title}</b>${mrn ? ` · ${words('implant.mrn', { mrn })}` : ''}
        ${isOfPatient && !done ? html`<p class="contacts">${contacts.length ? contactLinks(contacts) : words('recalls.noPhone')}</p>` : omitted}
        ${hints.map((hint) => html`<small class="hint">${hint}</small>`)}
        ${lot ? html`<small>${lot}</small>` : omitted}
        ${task.packs?.map((pack) => html`<small class="pack">${packWords(here, pack)}</small>`)}
        ${task.notes?.map((note) => html`<small class="task-note">${noteWords(here, note)}</small>`)}
        ${done ? html`<small class="by">${doneWords(here, task)}</small>` : omitted}
      </div>
      <span class="row no-print">${noteButtons(feed, task, title)}
        <button class=${done ? 'plain' : ''} @click=${mark}>${words(done ? 'recalls.reopen' : 'recalls.markDone')}</button></span>
    </li>`;
}

/**
 * A recall's tasks as the rows of a table, below their titles.
 * @param {Here} here
 * @param {Recall | EnteredRecall} recall
 */
export function taskRows(here, recall) {
  const rows = withLots(recall).flatMap((each) => each.tasks.map((task) => {
    const { title, hints, mrn } = describe(here, each, task);
    const phones = task.contacts?.map(({ name, relationship, phone }) => (relationship ? `${name} (${relationship}) ${phone}` : phone));
    return [
      [each.product?.name, each.product?.strength].filter(Boolean).join(' '), each.gtin, 'lot' in each ? each.lot : task.lot ?? lotsText(each),
      'lots' in recall ? recall.reference : words('recalls.onLedger'), classOf(each), reasonsOf(each), [title, ...hints], mrn, phones, task.packs?.map((pack) => packWords(here, pack)),
      task.notes?.map((note) => noteWords(here, note)), doneWords(here, task),
    ];
  }));
  return [COLUMNS.map((title) => words(title)), ...rows];
}

/** @param {Recall | EnteredRecall} recall */
function fileName(recall) {
  const name = 'lots' in recall ? recall.reference : recall.lot;
  return `recall-${recall.gtin}-${name.replace(/[^\p{L}\p{N}]+/gu, '-').slice(0, 60)}${'undone' in recall ? '-undone' : ''}.csv`;
}

/** @param {{ currentTarget: Element }} click on a button in the recall's card */
function printOnly({ currentTarget: button }) {
  const card = button.closest('.recall');
  card?.classList.add('printed');
  addEventListener('afterprint', () => card?.classList.remove('printed'), { once: true });
  print();
}

/** @param {Recall | EnteredRecall} recall */
function lotsText(recall) {
  if (!('lots' in recall)) return `${words('goods.lot')} ${recall.lot}`;
  return recall.all_lots ? words('recalls.allLots') : `${words('goods.lot')} ${recall.lots.join(', ')}`;
}

/**
 * @param {Here} here
 * @param {Feed} feed
 * @param {Recall | EnteredRecall} recall
 */
function recallCard(here, feed, recall) {
  const [open, all] = [openTasks(recall), tasksOf(recall).length];
  const download = () => save(encodeSpreadsheet(taskRows(here, recall)), fileName(recall), 'text/csv');
  return html`
    <section class="card recall">
      <div class="row spread">
        <div>
          <h2>${productName(recall)}</h2>
          <p class="soft"><span class="mark">${classOf(recall)}</span> ${lotsText(recall)}</p>
          ${'undone' in recall ? omitted : reasonsOf(recall).map((reason) => html`<p class="reason">${reason}</p>`)}
        </div>
        <span class="row tools no-print"><button class="plain print" @click=${printOnly}>${words('recalls.print')}</button>
          <button class="plain download" @click=${download}>${words('stock.download')}</button></span>
        <label class="progress">${words('recalls.progress', { done: all - open, all })}<progress max=${all} value=${all - open}></progress></label>
      </div>
      <ul class="lines work">${withLots(recall).flatMap((each) => each.tasks.map((task) => taskLine(here, feed, recall, each, task)))}</ul>
      ${'lots' in recall ? origin(here, feed, recall) : omitted}
    </section>`;
}

/**
 * Who has entered a published recall, and the way back from a mistake.
 * @param {Here} here
 * @param {Feed} feed
 * @param {EnteredRecall} recall
 */
function origin(here, feed, { recall, gtin, product, lots, all_lots: isAll, reference, entered, entered_by: by, undone }) {
  const who = staffName(here, by);
  const undo = trying(async () => {
    const { patients } = await post(here.me, '/v1/counter/recalls/undo', { recall });
    await feed.reload();
    say(words(patients ? 'recalls.undoneAndTold' : 'recalls.undone'), false, null);
  });
  return html`
    <div class="row spread origin">
      <p class="soft">${words('recalls.origin', { reference, who, when: time(entered) })} ${undone ? words('recalls.undoneOn', { when: time(undone) }) : omitted}</p>
      ${undone ? omitted : sure(`undo-${recall}`, words('recalls.undo'), words(isAll ? 'recalls.undoAllAsk' : 'recalls.undoAsk', { product: product?.name ?? gtin, lots: lots.join(', ') }), words('recalls.undoSure'), undo)}
    </div>`;
}

/** @param {import('./goods.js').Here} page */
export async function show(page) {
  /** @type {Here} */
  const here = { me: page.me, names: page.names, argument: page.argument, ownName: null };
  // A recall stays in its place when its last task is done, so that a slip can be corrected.
  const [wasOpen, asked] = [new Set(), new Set()];
  let lacksNames = false;
  const keyOf = (/** @type {Recall | EnteredRecall} */ each) => ('lots' in each ? each.recall : `${each.gtin} ${each.lot}`);
  async function lookOwnName() {
    here.ownName ??= (await get(here.me, `/v1/people/${here.me.did}`)).name;
  }
  /** @param {Notices} notices */
  async function lookNames({ recalls, entered = [], undone = [] }) {
    const patients = [...recalls, ...undone].flatMap(({ tasks }) => tasks.flatMap(({ kind, who }) => (kind === 'ward' ? [] : who ?? []))).filter((did) => !asked.has(did));
    const staff = [...recalls, ...entered, ...undone].flatMap(({ tasks }) => tasks.flatMap(({ done_by: by, contacted_by: before, packs = [], notes = [] }) =>
      [by, before, ...packs.map((each) => each.given_by), ...notes.map((each) => each.by)].flatMap((did) => did ?? [])));
    staff.push(...[...entered, ...undone].flatMap((each) => each.entered_by ?? []));
    lacksNames = await Promise.all([here.names.lookPatients(patients), here.names.look(staff), lookOwnName()]).then(([silent]) => silent.length > 0, () => true);
    for (const did of lacksNames ? [] : patients) asked.add(did);
  }
  const { place, reload } = await feedOf(here, '/v1/counter/notices', (/** @type {Notices} */ notices, feed) => {
    const { connected, incomplete } = notices;
    const recalls = recallsOf(notices);
    for (const recall of recalls.filter(openTasks)) wasOpen.add(keyOf(recall));
    const [open, finished] = [true, false].map((isOpen) => recalls.filter((each) => wasOpen.has(keyOf(each)) === isOpen));
    const cards = (/** @type {typeof recalls} */ some) => some.map((recall) => recallCard(here, feed, recall));
    return html`
      <div id="recalls" class="stack">
        ${connected ? omitted : html`<p class="card alarm">${words('counter.cutOff')}</p>`}
        ${incomplete ? html`<p class="card alarm">${words('recalls.incomplete')}</p>` : omitted}
        ${lacksNames ? html`<p class="card">${words('recalls.namesMissing')}</p>` : omitted}
        ${open.length ? cards(open) : html`<p class="none">${words('recalls.none')}</p>`}
        ${finished.length ? html`
          <details class="stack"><summary>${words('recalls.finished', { count: finished.length })}</summary>${cards(finished)}</details>` : omitted}
      </div>`;
  }, lookNames);
  return framed('recalls', [recallForm(here, reload), place]);
}
