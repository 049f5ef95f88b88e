// The compatibility program for postgres (postgres.js).
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { text } from 'node:stream/consumers'
import postgres from 'postgres'
import { equal, errors, feature, name, sleep, state } from './report.mjs'

const notices = []
const ssl = process.env.PGSSLMODE === 'disable' ? false : process.env.PGSSLMODE
const openConnection = (more = {}) => postgres({ max: 1, ssl, onnotice: n => notices.push(n.message), ...more })

// withConnection wraps a feature test so that it runs on a new connection.
const withConnection = attempt => async () => {
  const sql = openConnection()
  try {
    return await attempt(sql)
  } finally {
    await sql.end({ timeout: 5 })
  }
}

const queryValue = async query => Object.values((await query)[0])[0]

async function createTable(sql, of, columns) {
  const t = name(of)
  await sql.unsafe(`DROP TABLE IF EXISTS ${t}; CREATE TABLE ${t} (${columns})`)
  return t
}

await feature('reads', withConnection(async sql => {
  const t = sql(name('reads'))
  for (let i = 0; i < 50; i++) {
    await sql`UPDATE ${t} SET n = ${i} WHERE id = 1`
    equal(await queryValue(sql`SELECT n FROM ${t} WHERE id = ${1}`), i)
  }
}))

await feature('connect', withConnection(async sql => {
  const none = openConnection({ database: 'there_is_none' })
  const missing = await state(none`SELECT 1`)
  await none.end()
  return [await queryValue(sql`SELECT current_user || ' ' || current_database()`), sql.parameters.server_version, missing]
}))

await feature('types', withConnection(async sql => {
  const t = await createTable(sql, 'types', `b bool, s int2, i int4, l int8, f float8, n numeric, t text, y bytea,
    z timestamptz, u uuid, j jsonb, a int4[], ta text[], nothing text`)
  const row = {
    b: true, s: -32768, i: 2147483647, l: '-9223372036854775808', f: 0.1, n: '12345678901234567890.123456789',
    t: 'żółć "\' \\ 日本', y: Buffer.from([0, 1, 255]), z: new Date('2024-02-29T13:14:15.678Z'),
    u: '00000000-0000-0001-0000-000000000002', j: { a: [1, null] }, a: [1, -2], ta: ['a', 'b,c', 'd"'], nothing: null,
  }
  await sql`INSERT INTO ${sql(t)} ${sql(row)}`
  equal({ ...(await sql`SELECT * FROM ${sql(t)}`)[0] }, row)
  return Object.keys(row).length
}))

await feature('prepared', withConnection(async sql => {
  const t = sql(await createTable(sql, 'prepared', 'id int, v text'))
  for (let i = 0; i < 20; i++) {
    await sql`INSERT INTO ${t} VALUES (${i}, ${name('v') + i})`
    equal(await queryValue(sql`SELECT v FROM ${t} WHERE id = ${i}`), name('v') + i)
  }
  const all = () => sql`SELECT * FROM ${t} WHERE id = ${3}`
  const before = (await all()).columns.length
  await sql`ALTER TABLE ${t} ADD more int`
  const after = (await all()).columns.length // the driver prepares the statement again automatically
  const described = await sql`SELECT id, v FROM ${t} WHERE id = ${1}`.describe()
  return [before, after, described.columns.map(c => c.name), described.types].flat()
}))

await feature('transaction', withConnection(async sql => {
  const other = openConnection()
  const t = sql(await createTable(sql, 'transaction', 'id int primary key'))
  const count = s => queryValue(s`SELECT count(*)::int FROM ${t}`)
  const undone = await state(sql.begin(async tx => {
    await tx`INSERT INTO ${t} VALUES (1)`
    equal([await count(tx), await count(other)], [1, 0])
    throw new Error('undone')
  }))
  equal(await count(sql), 0)
  const inner = await sql.begin(async tx => {
    await tx`INSERT INTO ${t} VALUES (1)`
    return state(tx.savepoint(s => s`INSERT INTO ${t} VALUES (1)`))
  })
  equal(await count(other), 1)
  const refused = await state(sql.begin('isolation level serializable read only', async tx => {
    equal([await count(tx), await queryValue(tx`SHOW transaction_isolation`)], [1, 'serializable'])
    await tx`INSERT INTO ${t} VALUES (2)`
  }))
  await other.end()
  return [undone, inner, refused, await count(sql)]
}))

await feature('error', withConnection(async sql => {
  const t = await createTable(sql, 'error', 'id int primary key')
  notices.length = 0
  const states = []
  for (const query of errors(t)) {
    states.push(await state(sql.unsafe(query)), await state(sql.unsafe(query, [], { prepare: true })))
    equal(await queryValue(sql`SELECT 'fine'`), 'fine')
  }
  states.push(await state(sql.begin(async tx => {
    states.push(await state(tx`SELECT 1/0`))
    await tx`SELECT 1`
  })))
  await sql`DO $$ BEGIN RAISE NOTICE 'noticed'; END $$`
  return [states, notices].flat()
}))

await feature('cursor', withConnection(async sql => {
  let total = 0
  for await (const rows of sql`SELECT generate_series(1, ${1000}::int) AS n`.cursor(90)) for (const { n } of rows) total += n
  let early = 0
  for await (const [row] of sql`SELECT generate_series(1, 1000) AS n`.cursor()) {
    early = row.n
    if (early === 10) break
  }
  return [total, early, await queryValue(sql`SELECT 'fine'`)]
}))

await feature('copy', withConnection(async sql => {
  const t = sql(await createTable(sql, 'copy', 'id int, v text'))
  const lines = Array.from({ length: 1000 }, (_, i) => `${i}\trow ${i}\n`)
  await pipeline(Readable.from(lines), await sql`COPY ${t} FROM STDIN`.writable())
  const out = await text(await sql`COPY (SELECT * FROM ${t} ORDER BY id) TO STDOUT`.readable())
  equal(out, lines.join(''))
  const missing = await state(sql`COPY there_is_none TO STDOUT`.readable())
  return [missing, await queryValue(sql`SELECT count(*) FROM ${t}`)]
}))

await feature('cancel', withConnection(async sql => {
  await sql`SELECT 1` // connect first: canceling a query that has no connection yet hangs
  const query = sql`SELECT pg_sleep(30)`
  setTimeout(() => query.cancel(), 300)
  const cancelled = await state(query)
  const slow = await state(sql.begin(async tx => {
    await tx`SET LOCAL statement_timeout = 50`
    await tx`SELECT pg_sleep(30)`
  }))
  return [cancelled, slow, await queryValue(sql`SELECT 'fine'`)]
}))

await feature('notify', withConnection(async sql => {
  let arrived
  const came = new Promise(resolve => (arrived = resolve))
  const { unlisten } = await sql.listen(name('channel'), arrived)
  await sql.notify(name('channel'), 'hello')
  const payload = await Promise.race([came, sleep(10000)])
  await unlisten()
  return payload
}))

await feature('settings', withConnection(async sql => {
  const t = sql(await createTable(sql, 'settings', 'v text'))
  const mine = name('application')
  await sql`SELECT set_config('application_name', ${mine}, false)`
  await sql`SET TimeZone = 'Asia/Tokyo'`
  for (let i = 0; i < 20; i++) {
    await sql`INSERT INTO ${t} VALUES (current_setting('application_name'))`
    equal(await queryValue(sql`SHOW application_name`), mine)
    equal(await queryValue(sql`SELECT current_setting(${'TimeZone'})`), 'Asia/Tokyo')
  }
  equal(sql.parameters.TimeZone, 'Asia/Tokyo')
  await sql.begin(tx => tx`SET LOCAL TimeZone = 'UTC'`)
  await state(sql.begin(async tx => {
    await tx`SET TimeZone = 'UTC'`
    throw new Error('undone')
  }))
  equal(await queryValue(sql`SHOW TimeZone`), 'Asia/Tokyo')
  equal(await queryValue(sql`SELECT count(*)::int FROM ${t} WHERE v = ${mine}`), 20)
  const own = openConnection({ connection: { application_name: mine, search_path: 'elsewhere' } })
  await own`SET search_path = nowhere`
  await own`RESET search_path`
  const seen = await queryValue(own`SHOW search_path`)
  equal(await queryValue(own`SHOW application_name`), mine)
  await own.end()
  return seen
}))

await feature('largeobject', withConnection(async sql => {
  const lo = await sql.largeObject() // the driver opens a transaction for it
  await lo.write(Buffer.from('large object'))
  await lo.seek(6)
  const [{ data }] = await lo.read(6)
  await lo.close()
  return data.toString()
}))

await feature('batch', withConnection(async sql => {
  const t = sql(await createTable(sql, 'batch', 'id int primary key'))
  // The driver pipelines these inserts.
  await Promise.all(Array.from({ length: 50 }, (_, i) => sql`INSERT INTO ${t} VALUES (${i})`))
  const mixed = await Promise.all([
    state(sql`INSERT INTO ${t} VALUES (${100})`), state(sql`INSERT INTO ${t} VALUES (${1})`), state(sql`INSERT INTO ${t} VALUES (${101})`),
  ])
  const ids = (await sql`INSERT INTO ${t} ${sql([{ id: 200 }, { id: 201 }])} RETURNING id`).map(r => r.id)
  return [mixed, ids, await queryValue(sql`SELECT count(*) FROM ${t}`)].flat()
}))

await feature('pool', async () => {
  const sql = openConnection({ max: 4 })
  const rows = await Promise.all(Array.from({ length: 40 }, (_, i) => queryValue(sql`SELECT ${i}::int`)))
  equal(rows, Array.from({ length: 40 }, (_, i) => i))
  await sql.end()
  return rows.length
})
