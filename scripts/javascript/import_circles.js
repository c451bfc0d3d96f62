// Finds modules that import each other, directly or through others, also with `import()`.
import { posix } from 'node:path';
import { isStringLiteralLikeNode, NodeFlags } from 'typescript/ast';
import { API } from 'typescript/sync';

/**
 * The files that one imports by a relative path. Imports in comments, which only name types, do not count.
 * @param {API} typescript
 * @param {string} path
 */
function importsOf(typescript, path) {
  using parsed = typescript.createSourceFileFromFile(path);
  return parsed.sourceFile.imports
    .filter(isStringLiteralLikeNode)
    .filter(({ flags, text }) => !(flags & NodeFlags.JSDoc) && text.startsWith('.'))
    .map(({ text }) => posix.join(posix.dirname(path), text));
}

/**
 * One line for each import that closes a circle among these files.
 * @param {string[]} files
 */
export function importCircles(files) {
  using typescript = new API();
  const unvisited = new Set(files);
  /** @type {string[]} */
  const circles = [];

  /** @param {string} path @param {string[]} importers the chain of imports that has led here */
  function visit(path, importers) {
    if (importers.includes(path)) {
      circles.push(`import circle: ${[...importers.slice(importers.indexOf(path)), path].join(' -> ')}\n`);
    } else if (unvisited.delete(path)) {
      for (const imported of new Set(importsOf(typescript, path))) visit(imported, [...importers, path]);
    }
  }

  for (const path of files) visit(path, []);
  return circles.join('');
}
