"use strict";

exports.binaryPath = require("node:path").join(__dirname, "bin", "quorate");
