// Draws a patient's research page from a node's socket, once for each line of the input, and prints a study's cards.
import { readFileSync } from 'node:fs';
import { get } from 'node:http';
import { createInterface } from 'node:readline';
import { buffer } from 'node:stream/consumers';
import { drawn } from './document.mjs';

globalThis.location = { origin: 'http://localhost' };
const load = (name) => import(new URL(`../../../node/web/${name}`, import.meta.url));
const { loadWords, loadWordsOf } = await load('words/words.js');
await loadWords('en', true);
await loadWordsOf('sharing');
const { unhex } = await load('js/bytes.js');
const { openKeyFile } = await load('js/keys.js');
const { Names } = await load('pages/names.js');
const { show } = await load('pages/research.js');
const { show: showSharing } = await load('pages/allowed.js');

const fetchFrom = (socketPath, failing) => async (path) => {
  if (failing && path.includes(failing)) return Response.json({ code: 'node.busy' }, { status: 500 });
  const response = await new Promise((resolve, reject) => { get({ socketPath, path, agent: false }, resolve).on('error', reject); });
  return new Response(await buffer(response), { status: response.statusCode });
};

// As in a browser, somebody's `Names` last from one page to the next.
const namesBySignIn = new Map();

for await (const line of createInterface({ input: process.stdin })) {
  const { socket, chainId, keyFile, patient, study, sharing, failing } = JSON.parse(line);
  globalThis.fetch = fetchFrom(socket, failing);
  const me = await openKeyFile(readFileSync(keyFile, 'utf8'), '');
  const signIn = `${socket} ${keyFile}`;
  const names = namesBySignIn.get(signIn) ?? new Names(me, []);
  namesBySignIn.set(signIn, names);
  const here = { me, patient, network: { chainId: unhex(chainId) }, names, offers: () => true, argument: study };
  const cards = sharing ? [drawn(await showSharing(here))] : drawn(await show(here)).all(`[data-study="${study}"]`);
  process.stdout.write(`${JSON.stringify(cards.map(({ wording }) => wording).join(' '))}\n`);
}
