// What both benchmarks need: options, alternating rounds, and the table of results.

// Without these handlers, a signal would skip those for `exit`, which stop the servers.
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(130));

export function exitWithUsage(usage) {
  console.error(`${usage}\n\nData goes into TMPDIR, which must be on a real disk.`);
  process.exit(2);
}

export function positiveInteger(text, usage) {
  return /^[1-9]\d*$/.test(text) ? Number(text) : exitWithUsage(usage);
}

export const format = (number) => Math.round(number).toLocaleString("en-US");

/** Enqueues `count` jobs, each with the data that `next` returns. */
export async function fill(queue, count, next) {
  for (let left = count; left > 0; left -= 1000) {
    const jobs = Array.from({ length: Math.min(1000, left) }, next);
    await queue.enqueue(jobs);
  }
}

/**
 * Measures each candidate once per round, and returns a list of rates for each. Every other round
 * runs backwards, so that a host that grows slower or faster favors none of them.
 */
export async function alternate(candidates, rounds, measure) {
  const rates = candidates.map(() => []);
  const order = [...candidates.keys()];
  for (let round = 0; round < rounds; round++) {
    for (const index of order) rates[index].push(await measure(candidates[index]));
    order.reverse();
    console.log(`  round ${round + 1}: ${rates.map((own) => format(own[round])).join(" / ")}`);
  }
  return rates;
}

export function median(numbers) {
  const sorted = numbers.toSorted((a, b) => a - b);
  return (sorted[(sorted.length - 1) >> 1] + sorted[sorted.length >> 1]) / 2;
}

/** The median and the range of the ratios within each round. */
export function formatRatio(rates, reference) {
  const ratios = rates.map((rate, round) => rate / reference[round]);
  const range = `${Math.min(...ratios).toFixed(2)} to ${Math.max(...ratios).toFixed(2)}`;
  return `${median(ratios).toFixed(2)} (${range})`;
}

/** Prints a table in Markdown. */
export function printTable(header, rows) {
  console.log();
  for (const cells of [header, header.map(() => "---"), ...rows]) {
    console.log(`| ${cells.join(" | ")} |`);
  }
}
