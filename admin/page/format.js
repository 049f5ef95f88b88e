// Number formatting, and arithmetic on the histograms of /overview.

const integerFormat = new Intl.NumberFormat('en', { maximumFractionDigits: 0 });

function formatNumber(n) {
  if (n >= 1e6) return `${(n / 1e6).toFixed(1)}M`;
  if (n >= 1e5) return `${integerFormat.format(n / 1e3)}k`;
  if (n > 0 && n < 10 && n % 1) return n < 0.1 ? '<0.1' : n.toFixed(1);
  return integerFormat.format(n);
}

function formatBytes(n) {
  const units = ['bytes', 'kB', 'MB', 'GB', 'TB'];
  let i = 0;
  while (n >= 1024 && i < units.length - 1) { n /= 1024; i++; }
  return `${i === 0 || n >= 10 ? integerFormat.format(n) : n.toFixed(1)} ${units[i]}`;
}

function formatDuration(seconds) {
  if (seconds < 1e-3) return `${Math.round(seconds * 1e6)} µs`;
  if (seconds < 1) return `${(seconds * 1e3).toFixed(seconds < 0.01 ? 1 : 0)} ms`;
  if (seconds < 120) return `${seconds.toFixed(seconds < 10 ? 1 : 0)} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} days`;
}

function formatPercent(part, all) {
  if (!all) return 'none';
  const p = (100 * part) / all;
  return `${p > 0 && p < 1 ? '<1' : p > 99 && p < 100 ? '>99' : Math.round(p)} %`;
}

const sumBy = (items, value) => (items ?? []).reduce((sum, item) => sum + value(item), 0);

// formatLSN formats an LSN as PostgreSQL does.
function formatLSN(n) {
  const hex = (x) => x.toString(16).toUpperCase();
  return `${hex(Math.floor(n / 2 ** 32))}/${hex(n % 2 ** 32)}`;
}

// subtractHistograms returns the observations that were added between before and now.
function subtractHistograms(now, before) {
  return { bounds: now.bounds, counts: now.counts.map((n, i) => n - (before?.counts[i] ?? 0)), sum: now.sum_seconds - (before?.sum_seconds ?? 0) };
}

// addHistograms adds histograms that have the same bucket bounds.
function addHistograms(histograms) {
  const all = { bounds: [], counts: [], sum_seconds: 0 };
  for (const s of histograms) {
    all.bounds = s.bounds;
    all.counts = s.counts.map((n, i) => n + (all.counts[i] ?? 0));
    all.sum_seconds += s.sum_seconds;
  }
  return all;
}

// quantile estimates the q-quantile of a histogram by linear interpolation, in seconds. It returns
// undefined if the histogram is empty.
function quantile(histogram, q) {
  const all = sumBy(histogram.counts, (n) => n);
  if (!all) return undefined;
  let below = 0;
  for (let i = 0; i < histogram.counts.length; i++) {
    const n = histogram.counts[i];
    if (below + n >= q * all) {
      const from = i ? histogram.bounds[i - 1] : 0;
      const to = histogram.bounds[i] ?? from;
      return from + (to - from) * (n ? (q * all - below) / n : 0);
    }
    below += n;
  }
  return histogram.bounds.at(-1);
}

const p50 = (histogram) => quantile(histogram, 0.5);
const p99 = (histogram) => quantile(histogram, 0.99);
const formatOptionalDuration = (seconds) => (seconds === undefined ? '–' : formatDuration(seconds));
