// Polls /overview once a second and renders the response. The web UI sends no commands.

const maxSamples = 300; // five minutes of responses
const rateWindow = 10; // number of samples over which rates are computed
const samples = []; // recent responses, oldest first, with the values derived from them
let shownVerdict = { title: '', at: 0 }; // the current title, and when this page first showed it

async function poll() {
  try {
    const response = await fetch('overview', { signal: AbortSignal.timeout(5000) });
    if (!response.ok) throw new Error(response.statusText);
    renderOverview(await response.json());
  } catch {
    renderUnreachable();
  }
  setTimeout(poll, pollInterval);
}

function renderOverview(o) {
  o.when = Date.parse(o.at) / 1000;
  const last = samples.at(-1);
  if (last && (o.when <= last.when || requestCount(o) < requestCount(last))) samples.length = 0; // the proxy has restarted
  const previous = samples.at(-1);
  o.totalReads = (previous?.totalReads ?? 0) + readsSince(previous, o, () => true);
  o.followerReads = (previous?.followerReads ?? 0) + readsSince(previous, o, (n) => !n.leader);
  samples.push(o);
  if (samples.length > maxSamples) samples.shift();
  const before = samples.at(-1 - rateWindow) ?? samples[0];
  const span = Math.max(1e-3, o.when - before.when);
  const rate = (value) => (o === before ? 0 : Math.max(0, value(o) - value(before)) / span);

  setClass(document.documentElement, '');
  setText(byId('name'), o.proxy ? `lsnproxy ${o.proxy}` : 'lsnproxy');
  setText(byId('pulse'), new Date(o.at).toLocaleTimeString());
  setText(byId('version'), o.version);
  renderVerdict(o.verdict, o.concerns ?? []);
  renderHolders(o.holders ?? []);
  renderNodes(o.nodes ?? [], new Map((o.nodes ?? []).map((n) => [n.address, {
    reads: rate((x) => findNode(x, n.address).reads), writes: rate((x) => findNode(x, n.address).writes),
  }])));
  renderTiles(o, before, rate);
  renderLeaderChanges(o.changes ?? []);
  renderTables(o, before, span);
}

const requestDurations = (d) => addHistograms([d.on_leader, d.on_followers]);
const observationCount = (histogram) => sumBy(histogram.counts, (n) => n);
const requestCount = (o) => sumBy(o.databases, (d) => observationCount(requestDurations(d)));
const findNode = (o, address) => (o.nodes ?? []).find((n) => n.address === address) ?? { reads: 0, writes: 0 };
const findIn = (items, matches) => (items ?? []).find(matches);

// readsSince counts the reads since the previous sample on the nodes that match the filter. It compares
// node by node, because the leader can change between two samples.
function readsSince(previous, o, filter) {
  return previous ? sumBy(o.nodes.filter(filter), (n) => n.reads - (findIn(previous.nodes, (x) => x.address === n.address)?.reads ?? n.reads)) : 0;
}

// renderUnreachable reports that the proxy does not respond, unless the last response is less than
// three poll intervals old.
function renderUnreachable() {
  const last = samples.at(-1);
  if (last && Date.now() - Date.parse(last.at) < 3 * pollInterval) return;
  setClass(document.documentElement, 'stale');
  renderVerdict({
    state: 'bad', title: 'This proxy is not responding',
    why: last ? `The data below is from ${new Date(last.at).toLocaleTimeString()}.` : 'It may be down or unreachable from this browser.',
    remedy: (last?.proxies ?? []).length > 1 ? 'Open one of the other proxies listed below.' : 'Check that the process is running, and read its log.',
  }, []);
}

const iconPaths = { good: 'M5 13l4.5 4.5L19 7.5', care: 'M12 4.5v9.5M12 19v.01', bad: 'M6 6l12 12M18 6L6 18' };
const titleMarks = { good: '✓', care: '!', bad: '✗' };

function renderVerdict(v, concerns) {
  if (shownVerdict.title !== v.title) shownVerdict = { title: v.title, at: Date.now() };
  setClass(byId('verdict'), v.state);
  byId('sign').setAttribute('d', iconPaths[v.state] ?? '');
  setText(byId('title'), v.title);
  setText(byId('why'), v.why);
  setText(byId('remedy'), v.remedy);
  setVisible(byId('remedy'), Boolean(v.remedy));
  document.title = `${titleMarks[v.state] ?? ''} ${v.title}`;
  const age = (Date.now() - shownVerdict.at) / 1000;
  setText(byId('since'), `First seen on this page at ${new Date(shownVerdict.at).toLocaleTimeString()}, ${formatDuration(Math.floor(age))} ago.`);
  setVisible(byId('since'), v.state === 'bad' && age >= 1);
  renderList(byId('concerns'), concerns, (parent) => {
    const item = createElement('li', parent);
    item.parts = [createElement('b', item), createElement('span', item), createElement('p', item, 'remedy')];
    return item;
  }, (item, c) => {
    const [who, why, remedy] = item.parts;
    setText(who, c.node);
    setText(why, c.node ? ` ${c.why}` : c.why[0].toUpperCase() + c.why.slice(1));
    setText(remedy, c.remedy);
    setVisible(remedy, Boolean(c.remedy));
  });
}

// renderHolders lists the clients that hold the connections of an exhausted pool.
function renderHolders(holders) {
  setVisible(byId('holders-card'), holders.length > 0);
  renderTable(byId('holders'), ['id', 'client', 'user', 'database', 'application', 'server', 'state', '#held for'], holders.map((h) => [
    h.id, h.address, h.user, h.database, h.application, h.node, h.pinned ? `${h.state}, pinned: ${h.pinned}` : h.state, formatDuration(h.seconds),
  ]));
}

function renderTiles(o, before, rate) {
  const allDurations = (x) => addHistograms((x.databases ?? []).map(requestDurations));
  const durations = subtractHistograms(allDurations(o), allDurations(before));
  const waits = subtractHistograms(o.waits, before.waits);
  const waited = observationCount(waits);
  const fallbacks = sumBy(o.fallbacks, (f) => f.count) - sumBy(before.fallbacks, (f) => f.count);
  const reads = o.totalReads - before.totalReads;
  const waiting = sumBy(o.pools, (p) => p.waiting);
  o.derived = { reads: rate((x) => x.totalReads), writes: rate((x) => sumBy(x.nodes, (n) => n.writes)), slow: p99(durations) ?? 0, waits: waited, clients: o.clients };
  const tiles = [
    ['reads', 'Reads', `${formatNumber(o.derived.reads)}/s`, reads > 0 ? `${formatPercent(o.followerReads - before.followerReads, reads)} on followers` : 'none at the moment'],
    ['writes', 'Writes', `${formatNumber(o.derived.writes)}/s`, 'on the leader'],
    ['slow', 'Latency (p50)', formatOptionalDuration(p50(durations)), durations.counts.some((n) => n) ? `p99 (charted): ${formatOptionalDuration(p99(durations))}` : 'none at the moment'],
    ['waits', 'Reads that waited', formatPercent(waited, Math.max(reads, waited)),
      [waited ? `for a follower, ${formatDuration(waits.sum / waited)} on average` : 'for a follower', fallbacks > 0 ? `${formatNumber(fallbacks)} fell back` : ''].filter(Boolean).join('; ')],
    ['clients', 'Clients', formatNumber(o.clients), [o.max_clients ? `of at most ${formatNumber(o.max_clients)}` : '', waiting ? `${formatNumber(waiting)} waiting for a connection` : ''].filter(Boolean).join(', ')],
  ];
  renderList(byId('tiles'), tiles, (parent) => {
    const tile = createElement('div', parent, 'tile');
    tile.parts = [createElement('h3', tile), createElement('strong', tile), createElement('span', tile)];
    const chart = createElement('svg', tile);
    chart.setAttribute('viewBox', '0 0 100 30');
    chart.setAttribute('preserveAspectRatio', 'none');
    chart.setAttribute('aria-hidden', 'true');
    tile.curves = [createElement('path', chart, 'under'), createElement('path', chart, 'curve')];
    return tile;
  }, (tile, [key, ...texts]) => {
    tile.parts.forEach((part, i) => setText(part, texts[i]));
    drawSparkline(tile.curves, samples.map((x) => x.derived?.[key] ?? 0));
  });
}

// drawSparkline plots values with the newest on the right. The time axis grows from one minute to five.
function drawSparkline([area, line], values) {
  const peak = Math.max(...values, 1e-9);
  const wide = Math.max(60, values.length);
  const points = values.map((v, i) => `${(100 * (wide - values.length + i) / (wide - 1)).toFixed(2)} ${(28 - 25 * (v / peak)).toFixed(2)}`);
  line.setAttribute('d', `M${points.join('L')}`);
  area.setAttribute('d', `M${points.join('L')}V30H${points[0].split(' ')[0]}Z`);
}

const causes = {
  failover: (c) => `${c.old || 'the leader'} failed`, switchover: () => 'requested switchover', observed: () => 'promoted externally',
  returned: (c) => `${c.new} came back before a follower was promoted`,
};

function renderLeaderChanges(all) {
  setVisible(byId('unchanged'), !all.length);
  renderList(byId('changes'), [...all].reverse().slice(0, 12), (parent) => {
    const item = createElement('li', parent);
    item.parts = [createElement('b', item), createElement('div', item), createElement('div', item, 'quiet')];
    return item;
  }, (item, c) => {
    const at = new Date(c.promoted_at);
    const [what, why, when] = item.parts;
    const today = at.toDateString() === new Date().toDateString();
    const seconds = (at - new Date(c.began)) / 1000;
    const lost = c.unplaced ? 'amount of lost WAL unknown'
      : c.old_leader_unseen ? `${formatBytes(c.lost_at_most)} of WAL known to be lost, possibly more`
      : c.lost_at_most ? `at most ${formatBytes(c.lost_at_most)} of WAL lost` : 'no WAL lost';
    setClass(item, c.trigger);
    setText(what, c.old && c.old !== c.new ? `${c.old} → ${c.new || 'no leader yet'}` : c.new);
    setText(why, [causes[c.trigger]?.(c) ?? c.trigger, seconds > 0 ? `change took ${formatDuration(seconds)}` : '', lost].filter(Boolean).join(', '));
    setText(when, `${today ? at.toLocaleTimeString() : at.toLocaleString()}, ${formatDuration(Math.max(1, Math.floor((Date.now() - at) / 1000)))} ago`);
  });
}

const sortPools = (pools) => [...(pools ?? [])].sort((a, b) => [a.database, a.user, a.node].join('\n').localeCompare([b.database, b.user, b.node].join('\n')));

function renderTables(o, before, span) {
  const rate = (now, then) => formatNumber(Math.max(0, now - (then ?? 0)) / span);
  renderTable(byId('databases'), ['database', '#statements/s', '#transactions/s', '#in/s', '#out/s', '#p50', '#p99'], (o.databases ?? []).map((d) => {
    const then = findIn(before.databases, (x) => x.name === d.name);
    const recent = subtractHistograms(requestDurations(d), then && requestDurations(then));
    return [
      d.name, formatNumber(observationCount(recent) / span), rate(d.transactions, then?.transactions),
      formatBytes(Math.max(0, d.received_bytes - (then?.received_bytes ?? 0)) / span), formatBytes(Math.max(0, d.sent_bytes - (then?.sent_bytes ?? 0)) / span),
      formatOptionalDuration(p50(recent)), formatOptionalDuration(p99(recent)),
    ];
  }));
  renderTable(byId('pools'), ['server', 'database', 'user', '#in use', '#idle', '#pool size', '#clients waiting'], sortPools(o.pools).map((p) => [
    p.node, p.database, p.user, p.active, p.idle, p.size, p.waiting ? `${p.waiting}, up to ${formatDuration(p.oldest_wait_seconds)}` : 0,
  ]));
  setVisible(byId('advice-card'), Boolean(o.advice?.length));
  renderTable(byId('advice'), ['database', 'statement', '#total', '#on followers', '#would have waited', '#no follower in time', '#stale with round-robin'], (o.advice ?? []).map((a) => {
    const waited = observationCount(a.waits);
    return [
      a.database, a.statement, formatNumber(a.count), formatPercent(a.followers, a.count),
      waited ? `${formatNumber(waited)}, ${formatDuration(a.waits.sum_seconds / waited)} on average` : 0, formatNumber(a.late), formatNumber(a.stale),
    ];
  }));
  setVisible(byId('reasons-card'), Boolean(o.fallbacks?.length));
  renderTable(byId('reasons'), ['reason', 'fallback', '#reads'], (o.fallbacks ?? []).map((f) => [
    f.reason, { leader: 'ran on the leader', stale: 'ran on a stale follower', error: 'failed' }[f.to] ?? f.to, formatNumber(f.count),
  ]));
  setVisible(byId('proxies-card'), (o.proxies ?? []).length > 1);
  renderList(byId('proxies'), o.proxies ?? [], (parent) => {
    const item = createElement('li', parent);
    item.parts = [createElement('a', item), createElement('span', item, 'quiet')];
    return item;
  }, (item, p) => {
    const [link, about] = item.parts;
    setText(link, p.id);
    const page = webUIURL(p.http);
    if (page && p.id !== o.proxy) link.href = page;
    else link.removeAttribute('href');
    setText(about, [` ${p.health}`, p.id === o.proxy ? 'this proxy' : '', p.id === o.coordinator ? 'coordinator' : '', p.version].filter(Boolean).join(', '));
  });
}

// webUIURL returns the URL of another proxy's web UI, or '' if the address that the other proxy advertises
// is not an HTTP or HTTPS address.
function webUIURL(address) {
  try {
    const url = new URL(address.includes('://') ? address : `http://${address}`);
    return ['http:', 'https:'].includes(url.protocol) ? url.origin : '';
  } catch {
    return '';
  }
}

poll();
