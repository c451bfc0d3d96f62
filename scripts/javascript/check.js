// Runs ESLint on the JavaScript of the repository in the current folder, and TypeScript on all of it but the tests.
// Files in exempt.txt and in a folder `vendor` are left out, but no file may be in an import circle.
// Exits with 1 if anything is found.
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { ESLint } from 'eslint';
import { API, formatDiagnostics } from 'typescript/sync';
import { importCircles } from './import_circles.js';

/** @param {string} name */
const beside = (name) => join(import.meta.dirname, name);

/**
 * The files below a folder, without git: a source archive has no repository.
 * @param {string} folder empty, or with a slash at its end
 * @param {Set<string>} ignored names of folders, as .gitignore writes them
 * @returns {string[]}
 */
function filesBelow(folder, ignored) {
  return readdirSync(folder || '.', { withFileTypes: true })
    .filter((entry) => !entry.name.startsWith('.') && !ignored.has(`${entry.name}/`))
    .flatMap((entry) => (entry.isDirectory() ? filesBelow(`${folder}${entry.name}/`, ignored) : [folder + entry.name]));
}

/** @param {string} name */
const linesOf = (name) => new Set(readFileSync(beside(name), 'utf8').split('\n'));

function ownFiles() {
  return filesBelow('', linesOf('../../.gitignore')).filter((path) => /\.[cm]?js$/.test(path) && !/^(node\/web|tests)\/vendor\//.test(path));
}

/** @param {string[]} files */
async function styleErrors(files) {
  const eslint = new ESLint({ overrideConfigFile: beside('eslint.config.js') });
  return (await eslint.loadFormatter('stylish')).format(await eslint.lintFiles(files));
}

/**
 * What `tsc` says about these files. The command itself would also report the exempt files that they import.
 * @param {string[]} files
 */
function typeErrors(files) {
  using typescript = new API();
  const { options, errors } = typescript.parseConfigFile(beside('tsconfig.json'));
  using program = typescript.createProgram(files, options);
  const found = files.flatMap((path) => [...program.getSyntacticDiagnostics(path), ...program.getSemanticDiagnostics(path)]);
  return formatDiagnostics([...errors, ...program.getProgramDiagnostics(), ...found], typescript);
}

const own = ownFiles();
const exempt = linesOf('exempt.txt');
const files = own.filter((path) => !exempt.has(path));
const report = await styleErrors(files) + typeErrors(files.filter((path) => !path.startsWith('tests/'))) + importCircles(own);
process.stdout.write(report);
process.exitCode = report ? 1 : 0;
