// The first screen: sign in, or register. Key files are under "Other ways".
import { Trouble } from '../js/errors.js';
import { checkBrowser, hasPasskeys, openKeyFile } from '../js/keys.js';
import { get } from '../js/node.js';
import { isTestNetwork, testPerson } from '../js/testpeople.js';
import { words } from '../words/words.js';
import { html, omitted, render } from './template.js';
import { doing, say } from './view.js';

/** @param {any} here */
export async function show(here) {
  const { hospitals, names } = here;
  return html`
    <div class="welcome stack">
      <div class="tight">
        <img src=${new URL('../icon.svg', import.meta.url).href} alt="" width="56" height="56">
        <h1>${names.hospital(hospitals.member)}</h1>
        <p class="promise">${words('welcome.title')}</p>
      </div>
      ${await waysIn(here, html`<a class="button wide" id="new-here" href="#register">${words('page.register')}</a>`)}
      ${isTestNetwork({ name: hospitals.network }) ? testPeople(here) : omitted}
      <p class="soft">${words('welcome.lead')}</p>
    </div>`;
}

/**
 * For a browser whose key the hospital no longer accepts. The key stays until somebody signs in or out: this node may
 * only be behind, and the browser may have the only copy.
 * @param {any} here
 */
export const signInAgain = async (here) => html`
  <div class="welcome stack" id="sign-in-again">
    <div class="tight"><h1>${words('welcome.again')}</h1><p>${words('welcome.replaced')}</p></div>
    ${await waysIn(here, omitted)}
  </div>`;

/**
 * @param {any} here
 * @param {unknown} register
 */
async function waysIn(here, register) {
  await checkBrowser();
  // Loaded before the tap, because a browser asks for a passkey only right after one.
  const loading = await hasPasskeys() ? Promise.all([import('../js/passkeys.js'), import('../js/boxes.js')]) : null;
  loading?.catch(() => null); // The tap reports it.
  const touch = loading && doing(async () => {
    const [{ askPasskey }, { openWith, sealFor }] = await loading;
    const { me } = await sealFor([], await openWith(await askPasskey()));
    say(words(await here.enter(me, null) ? 'welcome.doneAs' : 'welcome.doneUnkept', { name: me.name }));
  });
  return html`
    ${touch ? html`<button class="main wide" id="touch" @click=${touch}>${words('welcome.signIn')}</button>`
    : html`<a class="button main wide" href="#sheet">${words('welcome.signIn')}</a>`}
    ${register}
    <p class="row spread"><a id="use-sheet" href="#sheet">${words('page.sheet')}</a><a id="lost" href="#register/lost">${words('register.lost')}</a></p>
    <details id="other-ways"><summary>${words('welcome.otherWays')}</summary>${keyFileForm(here)}</details>`;
}

/** @type {(here: any, me: unknown) => Promise<void>} */
const signIn = async ({ enter }, me) => say(words(await enter(me) ? 'welcome.done' : 'welcome.doneUnkept'));

/** @param {any} here */
function keyFileForm(here) {
  const toDesk = document.createElement('div');
  const open = doing(async (/** @type {any} */ { elements: { file, text, passphrase } }) => {
    if (!text.value && !file.files.length) throw new Trouble('keyfile.missing', 'no file was chosen');
    const json = text.value || await (await import('./codes.js')).textIn(file.files[0]);
    say(words('welcome.opening'));
    const me = await openKeyFile(json, passphrase.value);
    render(omitted, toDesk);
    // Refused here, and not on each page, if the hospital does not know the key.
    await get(me, `/v1/people/${me.did}`).catch((error) => {
      // The key may have been made for a recovery, and forgotten by the browser within its seven days.
      const go = doing(() => here.enter({ ...me, isNew: true }, json));
      if (error.code === 'signature.unknown_key' && me.kind === 'patient') {
        render(html`<button type="button" id="to-desk" @click=${go}>${words('welcome.toDesk')}</button>`, toDesk);
      }
      throw error;
    });
    await signIn(here, me);
  });
  return html`
    <form class="card stack" id="open" @submit=${open}>
      <h2>${words('welcome.open')}</h2>
      <label class="field">${words('welcome.file')}<span class="soft">${words('welcome.fileHint')}</span><input type="file" name="file"></label>
      <details>
        <summary>${words('welcome.paste')}</summary>
        <label class="field">${words('welcome.text')}<textarea name="text" spellcheck="false" autocomplete="off"></textarea></label>
      </details>
      <label class="field">${words('welcome.passphrase')}<input type="password" name="passphrase" autocomplete="current-password"></label>
      <p class="soft">${words('welcome.private')}</p>
      <p><button>${words('welcome.signIn')}</button></p>
      ${toDesk}
    </form>`;
}

/** @param {any} here */
function testPeople(here) {
  /** @param {string} kind */
  const tryAs = (kind) => doing(async () => signIn(here, await testPerson(await here.verify(), kind)));
  return html`
    <section class="card stack">
      <div><h2>${words('welcome.try')}</h2><p class="soft">${words('welcome.tryHint')}</p></div>
      <button class="wide" id="try-patient" @click=${tryAs('patient')}>${words('welcome.tryPatient')}</button>
      <button class="wide" id="try-practitioner" @click=${tryAs('practitioner')}>${words('welcome.tryPractitioner')}</button>
    </section>`;
}
