// A request stores a row and queues a job in one transaction. The job reads the row.
const http = require("http");
const { run, Logger } = require("graphile-worker");
const { Pool } = require("pg");

const connectionString = process.env.DATABASE_URL;
const pool = new Pool({ connectionString });
// The suite closes idle connections when it changes the proxies.
pool.on("error", (error) => console.log(error.message));

// For each account, the function that reports how many rows its job found.
const waiting = new Map();

async function welcome({ id }, helpers) {
  const result = await helpers.query("SELECT * FROM accounts WHERE id = $1", [id]);
  waiting.get(id)?.(result.rowCount);
  waiting.delete(id);
}

async function createAccount() {
  const client = await pool.connect();
  let found;
  try {
    await client.query("BEGIN");
    const { id } = (await client.query("INSERT INTO accounts (name) VALUES ('x') RETURNING id")).rows[0];
    found = new Promise((resolve) => waiting.set(id, resolve));
    await client.query("SELECT graphile_worker.add_job('welcome', $1)", [{ id }]);
    await client.query("COMMIT");
    client.release();
  } catch (error) {
    client.release(error);
    throw error;
  }
  return { found: await found };
}

async function listAccounts() {
  return (await pool.query("SELECT * FROM accounts ORDER BY id DESC LIMIT 5")).rows;
}

async function serve(request, response) {
  try {
    response.end(JSON.stringify(await (request.method === "GET" ? listAccounts() : createAccount())));
  } catch (error) {
    response.writeHead(500).end(error.message);
  }
}

async function main() {
  const logger = new Logger(() => (level, message) => level === "error" && console.log(message));
  await run({ connectionString, concurrency: 3, noHandleSignals: true, logger, taskList: { welcome } });
  await pool.query("CREATE TABLE IF NOT EXISTS accounts (id serial PRIMARY KEY, name text)");
  http.createServer(serve).listen(Number(process.env.PORT), "127.0.0.1");
}

main();
