// Runs ESLint on the JavaScript of the repository in the current folder, and TypeScript on all of it but the tests.
// Files in exempt.txt and in a folder `vendor` are left out, but no file may be in an import circle.
// Exits with 1 if anything is found.
import { readdirSync, readFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { ESLint } from 'eslint';
import ts from 'typescript';
import { importCircles } from './import_circles.js';

/** @param {string} name */
const beside = (name) => fileURLToPath(new URL(name, import.meta.url));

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
  const { config } = ts.readConfigFile(beside('tsconfig.json'), ts.sys.readFile);
  const { options, errors } = ts.convertCompilerOptionsFromJson(config.compilerOptions, beside('.'));
  const program = ts.createProgram(files, { ...options, typeRoots: [beside('node_modules/@types')], types: ['node'] });
  const found = files.map((path) => program.getSourceFile(path))
    .flatMap((file) => [...program.getSyntacticDiagnostics(file), ...program.getSemanticDiagnostics(file)]);
  return ts.formatDiagnostics([...errors, ...program.getOptionsDiagnostics(), ...found], ts.createCompilerHost(options));
}

const own = ownFiles();
const exempt = linesOf('exempt.txt');
const files = own.filter((path) => !exempt.has(path));
const report = await styleErrors(files) + typeErrors(files.filter((path) => !path.startsWith('tests/'))) + importCircles(own);
process.stdout.write(report);
process.exitCode = report ? 1 : 0;
