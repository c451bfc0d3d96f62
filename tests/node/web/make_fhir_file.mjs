// Reads a patient and her records as JSON from standard input. Prints the FHIR file that her page saves, the records
// that its check confirms, and the pages' codings of the categories. Each record has a registration of its own.
import { readFileSync } from 'node:fs';
import { bundleOf, checkBundle } from '../../../node/web/js/bundle.js';
import { hex, join, sha256, typedId, utf8 } from '../../../node/web/js/bytes.js';
import { CATEGORY_CODINGS } from '../../../node/web/js/portable.js';
import { blake2b } from '../../../node/web/vendor/noble-hashes/blake2.js';

const given = JSON.parse(readFileSync(0, 'utf8'));
const records = await Promise.all(given.records.map(async ({ hospital, text, about }, place) => {
  const [commitmentKey, id, content] = [new Uint8Array(32).fill(7), new Uint8Array(32).fill(place), utf8(text)];
  const registered = {
    id, transaction: hex(id), method: 'record.register', code: 'ok', timeMs: 0, payer: hospital, receipt: Uint8Array.of(place),
    arguments: [0, 0, 0, 0, blake2b(content, { key: commitmentKey, dkLen: 32 })],
  };
  return { record: typedId('r', await sha256(join(id, new Uint8Array(4)))), content, registered, commitmentKey, hospital, about };
}));
const bundle = JSON.parse(JSON.stringify(bundleOf(given.patient, records, given.gaps, given.person)));
const checked = await checkBundle(bundle, async ([place]) => records[place].registered);
process.stdout.write(JSON.stringify({ bundle, checked, categories: CATEGORY_CODINGS }));
