// Reads { schema, documents } from stdin, and prints the validation errors of each document.
import { readFileSync } from "node:fs";
import Ajv from "ajv";

const { schema, documents } = JSON.parse(readFileSync(0, "utf8"));
const validate = new Ajv({ allowUnionTypes: true }).compile(schema);
console.log(JSON.stringify(documents.map((document) => (validate(document) ? [] : validate.errors))));
