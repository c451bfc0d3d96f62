// Finds modules that import each other, directly or through others, also with `import()`.
import { readFileSync } from 'node:fs';
import { posix } from 'node:path';
import ts from 'typescript';

/**
 * The files that one imports by a relative path. Imports in comments, which only name types, do not count.
 * @param {string} path
 */
function importsOf(path) {
  const { importedFiles } = ts.preProcessFile(readFileSync(path, 'utf8'), true, true);
  return importedFiles
    .filter(({ fileName }) => fileName.startsWith('.'))
    .map(({ fileName }) => posix.join(posix.dirname(path), fileName));
}

/**
 * One line for each import that closes a circle among these files.
 * @param {string[]} files
 */
export function importCircles(files) {
  const unvisited = new Set(files);
  /** @type {string[]} */
  const circles = [];

  /** @param {string} path @param {string[]} importers the chain of imports that has led here */
  function visit(path, importers) {
    if (importers.includes(path)) {
      circles.push(`import circle: ${[...importers.slice(importers.indexOf(path)), path].join(' -> ')}\n`);
    } else if (unvisited.delete(path)) {
      for (const imported of new Set(importsOf(path))) visit(imported, [...importers, path]);
    }
  }

  for (const path of files) visit(path, []);
  return circles.join('');
}
