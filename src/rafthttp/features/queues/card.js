const QUEUE_FULL = {
  due: "full",
  delayed: "full of delayed messages",
  dead: "full of dead letters",
  "all queues": "full by the limit of all queues",
};

// Due messages, delayed ones and kept dead letters may each take `size_bytes_max`.
function queueFullness({ full, size_bytes, delayed_bytes = 0, kept_bytes = 0, size_bytes_max }) {
  if (full) return QUEUE_FULL[full];
  if (kept_bytes >= 0.8 * size_bytes_max) return "nearly full of dead letters";
  if (size_bytes - delayed_bytes >= 0.8 * size_bytes_max) return "nearly full";
  return delayed_bytes >= 0.8 * size_bytes_max && "nearly full of delayed messages";
}

function queueSize({ size_bytes, delayed_bytes, size_bytes_max, revoked_bytes, reply_bytes }) {
  const beside = (revoked_bytes ? `; ${size(revoked_bytes)} revoked` : "") + (reply_bytes ? `; ${size(reply_bytes)} of replies` : "");
  if (!delayed_bytes) return [size(size_bytes), `of ${size(size_bytes_max)}${beside}`];
  return [`${size(size_bytes - delayed_bytes)} due`, `and ${size(delayed_bytes)} delayed, of ${size(size_bytes_max)} each${beside}`];
}

const lacksConsumer = ({ waiting, consumers }, { is_deploying }) => waiting && !consumers && !is_deploying;

const queueTroubles = (summary) => [
  { tone: "bad", applies: (queue) => queue.full, one: "is full", many: "are full" },
  { tone: "bad", applies: (queue) => !queue.full && queueFullness(queue), one: "is nearly full", many: "are nearly full" },
  {
    tone: "bad",
    applies: (queue) => lacksConsumer(queue, summary),
    exists: summary.unserved && !summary.is_deploying,
    one: "has no consumer",
    many: "have no consumer",
  },
  { tone: "warning", applies: (queue) => queue.dead, exists: summary.dead, one: "has dead letters", many: "have dead letters" },
];

addCard({
  name: "queues",
  title: "Queues",
  layout: "verdicts",
  columns: ["Queue", "State", "Consumers", "Waiting", "Oldest", "Size"],
  totals: ({ total, waiting, dead, ...usage }) => [
    total,
    `${count(waiting)} waiting in ${counted(total, "queue")}`,
    counted(dead, "dead letter"),
    [queueSize(usage).join(" "), queueFullness(usage)].filter(Boolean).join(", "),
  ],
  troubles(summary) {
    const total = { tone: "bad", text: `All queues together are ${summary.full ? "full" : "nearly full"}` };
    const withOwnFullness = (queue) => (summary.full && queue.full === "all queues" ? { ...queue, full: null } : queue);
    const found = findTroubles("Queue", queueTroubles(summary), summary.listed.map(withOwnFullness));
    return queueFullness(summary) ? [total, ...found] : found;
  },
  row(queue, _now, summary) {
    const { name, waiting, delayed, held, dead, consumers, oldest_age, done, failures, expired, ...usage } = queue;
    const trouble = [queueFullness(usage), lacksConsumer(queue, summary) && "no consumer", dead && counted(dead, "dead letter")].filter(Boolean);
    const outcomes = [`${count(done)} done`, failures && counted(failures, "failure"), expired && `${count(expired)} expired`];
    return html(
      "tr",
      { class: queueTroubles(summary).find(({ applies }) => applies(queue))?.tone ?? "good" },
      html("th", { scope: "row" }, ...lines(visible(name))),
      html("td", { class: "health" }, ...lines(trouble.join(", ") || (waiting || held ? "busy" : "idle"), outcomes.filter(Boolean).join(", "))),
      cell("Consumers", count(consumers), held && `${count(held)} held`),
      cell("Waiting", count(waiting), delayed && `${count(delayed)} delayed`),
      cell("Oldest", duration(oldest_age)),
      cell("Size", ...queueSize(usage)),
    );
  },
});
