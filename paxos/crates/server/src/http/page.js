// The cards and charts of a service. Each node reports the requests that it has accepted.
const usageCards = ({ version, applied }) => [card("Log entries applied", applied.toLocaleString()),
  ...version ? [card("Active version of the service", version)] : []];

const charts = (_, reports) => {
  const length = Math.max(0, ...reports.map((report) => report.traffic.length));
  const series = (field, combine) =>
    Array.from({ length }, (_, at) => combine(reports.map((report) => report.traffic.at(at - length)?.[field] ?? 0)));
  const sum = (values) => values.reduce((total, value) => total + value, 0), worst = (values) => Math.max(...values) || null;
  return [chart("Queries per second", series("reads", sum), count, "--reads"),
    chart("Commands per second", series("writes", sum), count, "--writes"),
    chart("Command latency, median", series("p50_ms", worst), millis, "--soft"),
    chart("Command latency, 99th percentile", series("p99_ms", worst), millis, "--soft")];
};
