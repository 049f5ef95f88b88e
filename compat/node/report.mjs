// Reporting for the Node.js test programs. They print one line per feature: "feature ok|FAIL|none
// detail".
import { isDeepStrictEqual, inspect } from 'node:util'

// Returns a name for a database object that is unique to this copy of this program.
export const name = of => `${process.env.COMPAT_NAME ?? 'compat'}_${of}`

export const sleep = ms => new Promise(resolve => setTimeout(resolve, ms))

// Runs a feature test and prints its result line. attempt must return the same on every run.
export async function feature(what, attempt) {
  let line
  try {
    line = `${what} ok ${[await attempt()].flat().join(' ')}`
  } catch (e) {
    line = `${what} FAIL ${e.stack ?? e}`
  }
  console.log(line.replace(/\s+/g, ' '))
}

export function equal(seen, wanted) {
  if (!isDeepStrictEqual(seen, wanted)) throw new Error(`${inspect(seen)} instead of ${inspect(wanted)}`)
}

export async function state(promise) {
  try {
    await promise
    return 'no error'
  } catch (e) {
    return e.code ?? e.message
  }
}

export const errors = table => [
  'SELEC 1', 'SELECT * FROM there_is_none', 'SELECT 1/0', "SELECT 'x'::int", `INSERT INTO ${table} VALUES (1), (1)`,
]
