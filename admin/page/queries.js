// The statement list. Its text needs the proxy's http_token, which is kept only in this variable, so
// a reload of the page asks for it again.

let queriesToken = '';
let queriesTimer;
const queriesInterval = 5000;
const maxQueriesShown = 50;

byId('queries-login').addEventListener('submit', (event) => {
  event.preventDefault();
  queriesToken = byId('queries-token').value.trim();
  byId('queries-token').value = '';
  pollQueries();
});

async function pollQueries() {
  try {
    const response = await fetch('show/queries', { headers: { Authorization: `Bearer ${queriesToken}` }, signal: AbortSignal.timeout(5000) });
    if (response.status === 401) {
      queriesToken = '';
      renderQueries([], 'The token was refused. It must be the http_token in the configuration of this proxy.');
    } else if (response.ok) {
      const all = await response.json();
      renderQueries(all.slice(0, maxQueriesShown), all.length > maxQueriesShown ? `The first ${maxQueriesShown} of ${formatNumber(all.length)}. SHOW QUERIES lists all.` : all.length ? '' : 'None yet.');
    } else {
      throw new Error(response.statusText);
    }
  } catch {
    setText(byId('queries-note'), 'The statements could not be loaded.');
  }
  clearTimeout(queriesTimer);
  if (queriesToken) queriesTimer = setTimeout(pollQueries, queriesInterval);
}

function renderQueries(queries, note) {
  setVisible(byId('queries-login'), !queriesToken);
  setVisible(byId('queries'), queries.length > 0);
  setText(byId('queries-note'), note);
  const dryRun = queries.some((q) => q.dry_run_followers_percent);
  const percent = (text) => (text ? formatPercent(Number(text), 100) : '–');
  const columns = ['statement', '#count', '#errors', '#total time', '#p99', '#on followers', ...(dryRun ? ['#without dry run', '#stale with round-robin'] : []), 'on the leader because'];
  renderTable(byId('queries'), columns, []);
  const body = byId('queries').tBodies[1] ?? byId('queries').createTBody(); // renderTable empties the first body
  renderList(body, queries, (parent) => {
    const row = createElement('tr', parent);
    const [statement, reason] = [createElement('td', row), createElement('td', row)];
    row.parts = [createElement('code', statement), createElement('div', statement, 'quiet'), createElement('div', reason), createElement('code', reason)];
    return row;
  }, (row, q) => {
    [q.query, [q.fingerprint, q.database].filter(Boolean).join(' in '), q.reason, q.remedy].forEach((text, i) => setText(row.parts[i], text));
    const numbers = [
      formatNumber(Number(q.count)), formatNumber(Number(q.errors)), formatDuration(q.total_ms / 1e3), formatDuration(q.p99_ms / 1e3), percent(q.followers_percent),
      ...(dryRun ? [percent(q.dry_run_followers_percent), q.dry_run_stale] : []),
    ];
    while (row.cells.length > numbers.length + 2) row.deleteCell(1);
    while (row.cells.length < numbers.length + 2) setClass(row.insertCell(1), 'number');
    numbers.forEach((text, i) => setText(row.cells[i + 1], text));
  });
}
