// This file applies ESLint's recommended rules. The dashboard runs in a browser, and all other files run in Node.
"use strict";

const { configs } = require("@eslint/js");
const globals = require("globals");

const DASHBOARD = "dashboard/**";

module.exports = [
  configs.recommended,
  { linterOptions: { reportUnusedDisableDirectives: "error" } },
  {
    files: ["**/*.{js,cjs}"],
    ignores: [DASHBOARD],
    languageOptions: { sourceType: "commonjs", globals: globals.node },
  },
  { files: ["**/*.mjs"], languageOptions: { globals: globals.nodeBuiltin } },
  {
    files: [DASHBOARD],
    languageOptions: { sourceType: "script", globals: globals.browser },
    // The page fails to start if a statement at the top level uses a variable of a later file.
    rules: { "no-use-before-define": ["error", { functions: false, classes: false, variables: false }] },
  },
];
