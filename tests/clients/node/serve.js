// Reads one step a line, runs it, and prints one answer a line. `tests/e2e/matrix.py` says what each step does.
"use strict";

const fs = require("node:fs");
const readline = require("node:readline");

const { REDIS_CA, REDIS_USER: username, REDIS_PASSWORD: password, SENTINEL_PASSWORD } = process.env;
exports.passwords = { server: password, sentinel: SENTINEL_PASSWORD };
exports.secure = REDIS_CA ? { ca: fs.readFileSync(REDIS_CA), username, password } : undefined;

async function round(steps, prefix, count, value) {
  for (let index = 0; index < count; index++) {
    const key = `${prefix}:${index}`;
    await steps.put(key, value, 0);
    const found = await steps.get(key);
    if (found !== value) throw new Error(`${key} is ${found}`);
  }
}

async function answer(steps, line) {
  const [name, ...words] = JSON.parse(line);
  try {
    const found = name === "round" ? await round(steps, ...words) : await steps[name](...words);
    return { ok: found ?? null };
  } catch (error) {
    return { error: `${error.name}: ${error.message}` };
  }
}

exports.serve = async (steps) => {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    console.log(JSON.stringify(await answer(steps, line)));
  }
  process.exit(0);
};
