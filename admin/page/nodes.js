// Draws one bar per node. The right edge is the end of the WAL, and the bar shows how much of it the
// node has received and replayed. The tick marks scroll while WAL is being written.

const pollInterval = 1000; // milliseconds between two requests for /overview
const reducedMotion = matchMedia('(prefers-reduced-motion: reduce)');
const lanes = new Map(); // by node address: the node's row and the animation state of its bars
const walEnd = { from: 0, to: 0, now: 0 }; // animation state of the end of the WAL
let span = 2 ** 16; // bytes of WAL that a full bar represents
let updatedAt = 0; // when the latest LSNs arrived
let painted = false; // whether a frame has been painted since the latest LSNs arrived

// renderNodes updates the list of nodes. rates maps each address to its recent reads and writes per second.
function renderNodes(nodes, rates) {
  const ends = nodes.filter((n) => n.leader).map((n) => n.position);
  const last = Math.max(0, ...(ends.length ? ends : nodes.map((n) => n.received ?? n.position ?? 0)));
  const known = nodes.filter((n) => n.position);
  const needed = Math.max(2 ** 16, 4 * Math.abs(last - walEnd.to) * (walEnd.to > 0), 1.3 * Math.max(0, ...known.map((n) => last - n.position)));
  if (needed > span || needed < span / 8) span = 2 ** Math.ceil(Math.log2(needed));
  setText(byId('scale'), known.length ? `the last ${formatBytes(span)} of WAL` : '');

  // All bars move together. Skip the animation if the distance is large or the page was hidden.
  const jump = !painted || !walEnd.now || Math.abs(last - walEnd.now) >= span;
  painted = false;
  updatedAt = performance.now();
  setTarget(walEnd, last, jump);
  renderList(byId('nodes'), nodes, createNodeRow, (row, n) => updateNodeRow(row, n, rates.get(n.address), jump));
  paint(updatedAt); // a hidden window gets no animation frames
}

// setTarget starts moving an animated LSN to a new value, or jumps to that value.
function setTarget(point, to, jump) {
  point.from = jump || !point.now || Math.abs(to - point.now) >= span ? to : point.now;
  point.to = to;
}

function createNodeRow(parent) {
  const row = createElement('div', parent, 'node');
  const name = createElement('div', row);
  const address = createElement('div', name, 'address');
  const line = createElement('div', name, 'role');
  const lane = createElement('div', row, 'lane');
  const figures = createElement('div', row, 'rates');
  row.parts = {
    address, role: createElement('b', line), place: createElement('span', line),
    held: createElement('div', lane, 'held'), done: createElement('div', lane, 'done'), ticks: createElement('div', lane, 'ticks'),
    reads: createElement('div', figures), writes: createElement('div', figures, 'quiet'),
    detail: createElement('p', row, 'detail'),
  };
  return row;
}

const stateLabels = {
  down: 'down', unknown: 'not checked yet', foreign: 'out of rotation', superseded: 'not accepted as leader', diverged: 'out of rotation',
  lagging: 'out of rotation', rejecting: 'not accepting connections', ambiguous: 'out of rotation',
};

function updateNodeRow(row, n, rate, jump) {
  const drained = n.state === 'drained'; // deliberate, so not shown as a failure
  const fine = n.leader || drained || (n.state === 'usable' && n.role === 'follower');
  const { address, role, place, reads, writes, detail } = row.parts;
  setClass(row, `node ${n.leader ? 'leads' : fine ? '' : 'out'} ${n.position ? '' : 'lost'}`.trim());
  setText(address, n.address);
  setText(role, n.leader ? 'leader' : drained ? 'drained follower' : fine ? 'follower' : stateLabels[n.state] ?? n.state);
  setText(place, describeProgress(n));
  setText(reads, `${formatNumber(rate?.reads ?? 0)} reads/s`);
  setText(writes, n.leader || rate?.writes ? `${formatNumber(rate?.writes ?? 0)} writes/s` : '');
  setText(detail, n.detail);
  setClass(detail, fine ? 'detail note' : 'detail');

  const point = lanes.get(n.address) ?? { done: { now: 0 }, held: { now: 0 } };
  lanes.set(n.address, point);
  point.row = row;
  setTarget(point.done, n.position ?? 0, jump);
  setTarget(point.held, Math.max(n.received ?? 0, n.position ?? 0), jump);
}

// describeProgress returns the node's LSN or lag as text.
function describeProgress(n) {
  if (n.leader) return ` at LSN ${formatLSN(n.position)}, timeline ${n.timeline}`;
  if (!n.position) return '';
  if (n.lag_bytes === undefined) return ` at LSN ${formatLSN(n.position)}, timeline ${n.timeline}`;
  if (n.lag_bytes === 0) return ', caught up';
  return `, ${formatBytes(n.lag_bytes)} and ${formatDuration(n.lag_seconds)} behind`;
}

// paint positions the bars for the animation timestamp at.
function paint(at) {
  const part = reducedMotion.matches ? 1 : Math.min(1, Math.max(0, (at - updatedAt) / pollInterval));
  const step = (point) => (point.now = point.from + (point.to - point.from) * part);
  step(walEnd);
  const tick = span / 8;
  const shift = `translateX(${(-100 / 9) * ((walEnd.now % tick) / tick)}%)`;
  for (const [address, { row, done, held }] of lanes) {
    if (!row.isConnected) lanes.delete(address);
    row.parts.ticks.style.transform = shift;
    for (const [bar, point] of [[row.parts.done, done], [row.parts.held, held]]) {
      step(point);
      const seen = point.to ? 1 - (walEnd.now - point.now) / span : 0;
      bar.style.transform = `scaleX(${Math.min(1, Math.max(point.to ? 0.004 : 0, seen))})`;
    }
  }
}

function animate(at) {
  painted = true;
  paint(at);
  requestAnimationFrame(animate);
}
requestAnimationFrame(animate);
