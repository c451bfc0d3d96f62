// Finds codes in pictures. It runs a compiled library, which only this worker may do: the node sends it a policy of its own.
import { prepareZXingModule, readBarcodes } from '../vendor/zxing-wasm/reader/index.js';

// Without this the library fetches its compiled part from somebody else's server.
prepareZXingModule({ overrides: { locateFile: (name) => new URL(`../vendor/zxing-wasm/reader/${name}`, import.meta.url).href } });

onmessage = async ({ data }) => {
  const [found] = await readBarcodes(data, { formats: ['DataMatrix', 'QRCode'], maxNumberOfSymbols: 1 }).catch(() => []);
  postMessage(found ? new TextDecoder('latin1').decode(found.bytes) : '');
};
