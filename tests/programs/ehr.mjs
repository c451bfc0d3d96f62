// A hospital's EHR for tests: Medplum's FHIR router and store, behind HTTP on loopback. Usage: node ehr.mjs PORT
// Medplum reads, writes, deletes and searches. Only the listener, the largest page and the link to the next one are ours.
import { createServer } from 'node:http';
import { getStatus, indexSearchParameterBundle, indexStructureDefinitionBundle } from '@medplum/core';
import { readJson } from '@medplum/definitions';
import { FhirRouter, MemoryRepository } from '@medplum/fhir-router';

const PAGE_MAX = 20;
const port = Number(process.argv[2]);

for (const name of ['profiles-types', 'profiles-resources']) indexStructureDefinitionBundle(readJson(`fhir/r4/${name}.json`));
indexSearchParameterBundle(readJson('fhir/r4/search-parameters.json'));
const router = new FhirRouter();
const store = new MemoryRepository();

createServer(async (request, response) => {
  const url = new URL(request.url, `http://127.0.0.1:${port}`);
  const query = url.searchParams;
  const isSearch = request.method === 'GET' && /^\/[A-Z]\w+$/.test(url.pathname);
  if (isSearch) query.set('_count', Math.min(Number(query.get('_count') ?? PAGE_MAX), PAGE_MAX));
  const text = Buffer.concat(await request.toArray()).toString();
  const asked = { method: request.method, url: url.pathname + url.search, pathname: '', params: {}, query: {}, headers: request.headers };
  const [outcome, resource] = await router.handleRequest({ ...asked, body: text ? JSON.parse(text) : undefined }, store);
  const end = Number(query.get('_offset') ?? 0) + (resource?.entry?.length ?? 0);
  if (isSearch && resource?.entry?.length && end < resource.total) {
    query.set('_offset', end);
    resource.link = [{ relation: 'next', url: url.href }];
  }
  response.writeHead(getStatus(outcome), { 'content-type': 'application/fhir+json' }).end(JSON.stringify(resource ?? outcome));
}).listen(port, '127.0.0.1');
