// Runs pipelined reads and inserts with postgres.js during repeated take-overs, and checks that
// every request gets its own row and that every insert is executed exactly once.
//
//   npm ci --prefix compat/node
//   bin/lsnproxy demo --listen 127.0.0.1:0 --http 127.0.0.1:0 -- node compat/node/takeover.mjs bin/lsnproxy
//
// The arguments are the lsnproxy binaries to start, in order. The last one is used repeatedly.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createServer } from 'node:net'
import postgres from 'postgres'
import { sleep } from './report.mjs'

const concurrency = 200, takeOvers = 10, timeout = 20_000
const programs = process.argv.slice(2)
if (!process.env.LSNPROXY_LEADER || programs.length === 0) {
  console.error('usage: lsnproxy demo -- node takeover.mjs PROGRAM...')
  process.exit(2)
}
const servers = [process.env.LSNPROXY_LEADER, ...process.env.LSNPROXY_FOLLOWERS.split(' ').filter(Boolean)]

// Resolves to late if the promise has not settled in time.
const late = Symbol('late')
async function within(ms, promise) {
  let timer
  try {
    return await Promise.race([promise, new Promise(resolve => { timer = setTimeout(resolve, ms, late) })])
  } finally {
    clearTimeout(timer)
  }
}

async function freePort() {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const { port } = server.address()
  await once(server.close(), 'close')
  return port
}

const port = await freePort()
const proxies = []
const faults = { wrongRows: 0, errors: 0, unanswered: 0, lostInserts: 0, repeatedInserts: 0, reconnects: 0, panics: 0, lateExits: 0 }
process.on('exit', () => proxies.forEach(p => p.kill('SIGKILL')))

function startProxy() {
  const args = ['serve', '--take-over', '--listen', `127.0.0.1:${port}`, '--set', 'http=', ...servers.flatMap(url => ['--node', new URL(url).host])]
  const proxy = spawn(programs[proxies.length] ?? programs.at(-1), args, { stdio: ['ignore', 'ignore', 'pipe'] })
  proxy.stderr.on('data', text => { faults.panics += String(text).match(/ panic=/g)?.length ?? 0 })
  proxies.push(proxy)
}

const direct = postgres(servers[0], { max: 1, onnotice() {} })
await direct`drop table if exists takeover_items, takeover_inserts`
await direct`create table takeover_items as select generate_series(0, 999) as id`
await direct`create table takeover_inserts (request int)`

startProxy()
let running = false
const sql = postgres({ host: '127.0.0.1', port, backoff: () => 0.1, onclose() { if (running) faults.reconnects++ } })
for (const end = Date.now() + timeout; ; await sleep(100)) {
  try {
    await sql`select from takeover_items limit 1`
    break
  } catch (e) {
    if (Date.now() > end) throw e
  }
}

let requests = 0
const inserts = []
async function work() {
  while (running) {
    const n = requests++
    if (n % 4 === 0) inserts.push(n)
    const query = n % 4 === 0
      ? sql`insert into takeover_inserts values (${n}) returning request`
      : sql`select ${n}::int as request from takeover_items where id = ${n % 1000}`
    try {
      const rows = await within(timeout, query)
      if (rows === late) faults.unanswered++
      else if (rows.length !== 1 || rows[0].request !== n) faults.wrongRows++
    } catch (e) {
      if (faults.errors++ === 0) console.error(e)
    }
  }
}

running = true
const workers = Array.from({ length: concurrency }, work)
for (let i = 0; i < takeOvers; i++) {
  await sleep(1000)
  const exited = once(proxies.at(-1), 'exit')
  startProxy()
  if (await within(timeout, exited) === late) faults.lateExits++
}
await sleep(1000)
running = false
await Promise.all(workers)

const stored = new Map((await direct`select request, count(*)::int from takeover_inserts group by 1`).map(row => [row.request, row.count]))
faults.lostInserts = inserts.filter(n => !stored.has(n)).length
faults.repeatedInserts = inserts.filter(n => stored.get(n) > 1).length
console.log({ takeOvers, concurrency, requests, inserts: inserts.length, ...faults })
process.exit(Object.values(faults).some(Boolean) ? 1 : 0)
