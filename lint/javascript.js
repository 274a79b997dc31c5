// This script runs ESLint on the files that its arguments name. lint/run calls it from the repository's root.
//
// The dashboard's files share one scope, so ESLint checks their concatenation, in the order of dashboard.rs. That finds
// undefined and unused names across files. Each problem is reported at its line in its own file.
"use strict";

const fs = require("node:fs");
const path = require("node:path");
const { ESLint } = require("eslint");

const PAGE = "crates/server/src/http/dashboard.rs";
const SCRIPT_FOLDER = "dashboard/script/";

/** Returns the paths of the scripts that the page includes, in their order. */
function includedScripts() {
  const matches = fs.readFileSync(PAGE, "utf8").matchAll(/^\s*include_str!\("[./]+dashboard\/script\/([^"]+)"\)/gm);
  return Array.from(matches, ([, name]) => SCRIPT_FOLDER + name);
}

/** Checks the concatenation of the files, and returns its problems. */
async function lintJoined(eslint, files) {
  const texts = files.map(file => fs.readFileSync(file, "utf8"));
  const origins = texts.flatMap((text, at) =>
    Array.from(text.matchAll(/\n/g), (_, index) => ({ file: files[at], line: index + 1 })),
  );

  const [result] = await eslint.lintText(texts.join(""), { filePath: `${SCRIPT_FOLDER}joined.js` });
  return result.messages.map(message => ({ ...message, ...(origins[message.line - 1] ?? origins.at(-1)) }));
}

/** Checks each file separately, and returns the problems of all files. */
async function lintEach(eslint, files) {
  const results = await eslint.lintFiles(files);
  return results.flatMap(({ filePath, messages }) =>
    messages.map(message => ({ ...message, file: path.relative(".", filePath) })),
  );
}

async function main(files) {
  const eslint = new ESLint({ overrideConfigFile: "lint/eslint.config.js", passOnNoPatterns: true });
  const included = includedScripts();
  const others = files.filter(file => !file.startsWith(SCRIPT_FOLDER));
  const forgotten = files.filter(file => file.startsWith(SCRIPT_FOLDER) && !included.includes(file));

  const problems = [...(await lintJoined(eslint, included)), ...(await lintEach(eslint, others))];
  for (const { file, line, column, message, ruleId } of problems) {
    console.error(`${file}:${line}:${column}: ${message} (${ruleId ?? "eslint"})`);
  }
  for (const file of forgotten) console.error(`${file}: the page does not include this file. Add it to ${PAGE}.`);

  if (problems.length || forgotten.length) process.exitCode = 1;
}

main(process.argv.slice(2));
