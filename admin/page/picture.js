// The picture of the servers: the end of the log is on the right, and a bar tells how far each
// server has come. The log moves on under it, so that one sees that something is written.

const pause = 1000; // between two looks at the proxy
const still = matchMedia('(prefers-reduced-motion: reduce)');
const lanes = new Map(); // by address: what moves, from where, and to where
const end = { from: 0, to: 0, now: 0 };
let span = 2 ** 16; // bytes of log that are seen
let told = 0; // when the positions came
let shown = false; // since then

// draw shows the servers as they are; rates are those of the last seconds, by address.
function draw(nodes, rates) {
  const ends = nodes.filter((n) => n.leader).map((n) => n.position);
  const last = Math.max(0, ...(ends.length ? ends : nodes.map((n) => n.received ?? n.position ?? 0)));
  const known = nodes.filter((n) => n.position);
  const needed = Math.max(2 ** 16, 4 * Math.abs(last - end.to) * (end.to > 0), 1.3 * Math.max(0, ...known.map((n) => last - n.position)));
  if (needed > span || needed < span / 8) span = 2 ** Math.ceil(Math.log2(needed));
  say(find('scale'), known.length ? `the last ${bytes(span)} of the log` : '');

  // Everything moves together. It jumps when there is far to go, and when nobody has looked.
  const jump = !shown || !end.now || Math.abs(last - end.now) >= span;
  shown = false;
  told = performance.now();
  aim(end, last, jump);
  list(find('nodes'), nodes, build, (row, n) => fill(row, n, rates.get(n.address), jump));
  paint(told); // in a window that is hidden nothing else does
}

function aim(point, to, jump) {
  point.from = jump || !point.now || Math.abs(to - point.now) >= span ? to : point.now;
  point.to = to;
}

function build(parent) {
  const row = make('div', parent, 'node');
  const name = make('div', row);
  const address = make('div', name, 'address');
  const line = make('div', name, 'role');
  const lane = make('div', row, 'lane');
  const figures = make('div', row, 'rates');
  row.parts = {
    address, role: make('b', line), place: make('span', line),
    held: make('div', lane, 'held'), done: make('div', lane, 'done'), ticks: make('div', lane, 'ticks'),
    reads: make('div', figures), writes: make('div', figures, 'quiet'),
    detail: make('p', row, 'detail'),
  };
  return row;
}

const words = {
  down: 'down', unknown: 'not looked at yet', foreign: 'left out', superseded: 'not followed', diverged: 'left out',
  lagging: 'left out', rejecting: 'takes no connections', ambiguous: 'left out',
};

function fill(row, n, rate, jump) {
  const serves = n.leader || (n.state === 'usable' && n.role === 'follower');
  const { address, role, place, reads, writes, detail } = row.parts;
  mark(row, `node ${n.leader ? 'leads' : serves ? '' : 'out'} ${n.position ? '' : 'lost'}`.trim());
  say(address, n.address);
  say(role, n.leader ? 'leads' : serves ? 'follower' : words[n.state] ?? n.state);
  say(place, whereabouts(n));
  say(reads, `${number(rate?.reads ?? 0)} reads/s`);
  say(writes, n.leader || rate?.writes ? `${number(rate?.writes ?? 0)} writes/s` : '');
  say(detail, n.detail);
  mark(detail, serves ? 'detail note' : 'detail');

  const point = lanes.get(n.address) ?? { done: { now: 0 }, held: { now: 0 } };
  lanes.set(n.address, point);
  point.row = row;
  aim(point.done, n.position ?? 0, jump);
  aim(point.held, Math.max(n.received ?? 0, n.position ?? 0), jump);
}

// whereabouts tells in words what the bar shows.
function whereabouts(n) {
  if (n.leader) return ` at ${position(n.position)}, timeline ${n.timeline}`;
  if (!n.position) return '';
  if (n.lag_bytes === undefined) return ` at ${position(n.position)}, timeline ${n.timeline}`;
  if (n.lag_bytes === 0) return ', caught up';
  return `, ${bytes(n.lag_bytes)} and ${time(n.lag_seconds)} behind`;
}

// paint puts the bars where they are at a time.
function paint(at) {
  const part = still.matches ? 1 : Math.min(1, Math.max(0, (at - told) / pause));
  const step = (point) => (point.now = point.from + (point.to - point.from) * part);
  step(end);
  const tick = span / 8;
  const shift = `translateX(${(-100 / 9) * ((end.now % tick) / tick)}%)`;
  for (const [address, { row, done, held }] of lanes) {
    if (!row.isConnected) lanes.delete(address);
    row.parts.ticks.style.transform = shift;
    for (const [bar, point] of [[row.parts.done, done], [row.parts.held, held]]) {
      step(point);
      const seen = point.to ? 1 - (end.now - point.now) / span : 0;
      bar.style.transform = `scaleX(${Math.min(1, Math.max(point.to ? 0.004 : 0, seen))})`;
    }
  }
}

function move(at) {
  shown = true;
  paint(at);
  requestAnimationFrame(move);
}
requestAnimationFrame(move);
