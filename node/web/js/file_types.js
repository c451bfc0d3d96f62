// The extension with which a record or an attachment is saved, so that the reader's device can open it.
// Another hospital has chosen the file's name and its media type. So the table is fixed, and has no program, web page or XML, which a click could run.

const OFFICE = 'application/vnd.openxmlformats-officedocument';
const BY_MEDIA_TYPE = new Map(Object.entries({
  'application/dicom': 'dcm',
  'application/pdf': 'pdf',
  'application/rtf': 'rtf',
  'application/vnd.oasis.opendocument.text': 'odt',
  'application/zip': 'zip',
  [`${OFFICE}.spreadsheetml.sheet`]: 'xlsx',
  [`${OFFICE}.wordprocessingml.document`]: 'docx',
  'image/gif': 'gif',
  'image/jpeg': 'jpg',
  'image/png': 'png',
  'image/tiff': 'tif',
  'text/rtf': 'rtf',
  'video/mp4': 'mp4',
}));
const BY_BEGINNING = Object.entries({ '%PDF-': 'pdf', '\x89PNG': 'png', '\xff\xd8\xff': 'jpg', '{\\rtf': 'rtf' });
const BEGINNING_BYTES = 8;

/**
 * Return the extension of a media type; empty if it is not in the table.
 * @param {string} type
 */
export const extensionOfType = (type) => BY_MEDIA_TYPE.get(type.split(';')[0].trim().toLowerCase()) ?? '';

/**
 * Return the extension that a file's first bytes show; empty if they show none.
 * @param {Uint8Array} content
 */
export function extensionOfContent(content) {
  const beginning = String.fromCharCode(...content.subarray(0, BEGINNING_BYTES));
  return BY_BEGINNING.find(([start]) => beginning.startsWith(start))?.[1] ?? '';
}
