// Records at other hospitals: ask for a code, type it, and extend earlier consents.
//
// A patient activates a chart at another hospital by typing the code that its desk posts or hands to her. The chart
// then belongs to her account. Her consents cover it only by copies: `to_copy` are those that still need one, and
// `uncopyable` those that cannot have one (js/account.js). own_charts.js explains the `status` of her other charts.
import { copyConsents, ownCharts } from '../js/account.js';
import { get, post } from '../js/node.js';
import { words } from '../words/words.js';
import { peopleOf, sentence, span, terms } from './provisions.js';
import { html, omitted } from './template.js';
import { doing, lead, nothing, present, say } from './view.js';

const ALL_SCOPES = ['consent', 'read', 'care-team'];

/** @param {any} here */
export async function show(here) {
  const { charts, activated } = await ownCharts(here);
  // A hospital's desk moves the records of a second registration.
  const byDesk = [here.hospitals.member, ...activated.map(({ member }) => member)];
  const distinct = new Map(charts.filter(({ status }) => status !== 'emptied').map((each) => [`${each.member} ${each.status}`, each]));
  const cards = [...distinct.values()].map(({ member, status }) => (status === 'unclaimed' && !byDesk.includes(member)
    ? codeCard(here, member)
    : html`<p class="card">${words(status === 'unclaimed' ? 'elsewhere.duplicate' : 'elsewhere.account', { hospital: here.names.hospital(member) })}</p>`));
  cards.push(...await Promise.all(activated.map((chart) => activatedCard(here, chart))));
  return html`<h1>${words('page.elsewhere')}</h1>${lead(words('elsewhere.lead'))}
    <div class="stack">${cards.length ? cards : nothing(words('elsewhere.none'))}</div>`;
}

/**
 * @param {any} here
 * @param {string} member
 */
function codeCard(here, member) {
  const hospital = here.names.hospital(member);
  const path = `/v1/people/${here.me.did}/activations`;
  const order = doing(async () => {
    try {
      await post(here.me, path, { member });
      say(words('elsewhere.ordered', { hospital }));
    } catch (/** @type {any} */ error) {
      if (error.code !== 'activation.not_offered') throw error;
      // This is no failure: the hospital keeps her request for its desk.
      say(words('trouble.activation.not_offered'));
    }
  });
  const activate = doing(async (/** @type {HTMLFormElement} */ form) => {
    await post(here.me, path, { member, code: new FormData(form).get('code') });
    await here.show();
    say(words('elsewhere.done', { hospital }));
  });
  return html`<section class="card stack" data-hospital=${member}><h2>${hospital}</h2>
    <p>${words('elsewhere.how')}</p>
    <p>${words('elsewhere.visible')}</p>
    <p>${words('elsewhere.topics')}</p>
    <div class="row"><button class="order" @click=${order}>${words('elsewhere.order')}</button></div>
    <form class="stack" @submit=${activate}>
      <label class="field">${words('elsewhere.code')}
        <input name="code" required maxlength="40" autocomplete="off" autocapitalize="characters" spellcheck="false"></label>
      <div class="row"><button class="main">${words('elsewhere.add')}</button></div>
    </form></section>`;
}

/**
 * @param {any} here
 * @param {import('../js/account.js').ActivatedChart} chart
 */
async function activatedCard(here, chart) {
  const extend = doing(async () => {
    say(words('app.signing'));
    await copyConsents(here, chart, chart.to_copy).finally(() => here.show());
    say(words('elsewhere.extended'));
  });
  return html`<section class="card stack" data-activated=${chart.member}><h2>${here.names.hospital(chart.member)}</h2>
    <p>${words('elsewhere.active')}</p>
    ${chart.to_copy.length ? html`<h3>${words('elsewhere.earlier')}</h3>${await consentLines(here, chart.to_copy)}
      <div class="row"><button class="main extend" @click=${extend}>${words('elsewhere.extend')}</button></div>` : omitted}
    ${chart.uncopyable.length ? html`<p><strong>${words('elsewhere.uncopyable')}</strong></p>${await consentLines(here, chart.uncopyable)}` : omitted}
    <div class="row"><button class="alone" @click=${() => here.actFor(chart.patient, ALL_SCOPES)}>${words('elsewhere.alone')}</button></div>
  </section>`;
}

/**
 * @param {any} here
 * @param {string[]} ids
 */
async function consentLines(here, ids) {
  const consents = await Promise.all(ids.map((id) => get(here.me, `/v1/consents/${id}`)));
  await Promise.all([here.names.look(consents.flatMap(({ provision }) => peopleOf(provision))), here.names.teams(here.patient)]);
  return consents.map((each) => html`<div class="tight"><p>${sentence(here, each)}</p>${present([terms(here, each), span(each)])}</div>`);
}
