//! The rules of ESLint. `cargo xtask lint` selects the files, and names the directory of the packages in `NODE_PATH`.

const globals = require("globals");

module.exports = [
  require("@eslint/js").configs.recommended,
  { files: ["agent/dashboard/pages/**"], languageOptions: { globals: globals.browser } },
  // Tests run in Node.js, and pass functions to the browser.
  { files: ["**/tests/**"], languageOptions: { globals: { ...globals.nodeBuiltin, ...globals.browser } } },
];
