addCard({
  name: "queues",
  title: "Queues",
  layout: "verdicts",
  columns: ["Queue", "State", "Consumers", "Waiting", "Oldest", "Size"],
  totals: ({ total, waiting, dead, size_bytes, size_bytes_max }) => [
    total,
    `${count(waiting)} waiting in ${counted(total, "queue")}`,
    counted(dead, "dead letter"),
    `${size(size_bytes)} of ${size(size_bytes_max)}`,
  ],
  row({ name, waiting, delayed, held, dead, consumers, size_bytes, size_bytes_max, oldest_age, done, failures, expired }) {
    const obstacles = [size_bytes >= 0.8 * size_bytes_max && "nearly full", waiting && !consumers && "no consumer"].filter(Boolean);
    const trouble = [...obstacles, dead && counted(dead, "dead letter")].filter(Boolean);
    const outcomes = [`${count(done)} done`, failures && counted(failures, "failure"), expired && `${count(expired)} expired`];
    return html(
      "tr",
      { class: obstacles.length ? "bad" : dead ? "warning" : "good" },
      html("th", { scope: "row" }, ...lines(visible(name))),
      html("td", { class: "health" }, ...lines(trouble.join(", ") || (waiting || held ? "busy" : "idle"), outcomes.filter(Boolean).join(", "))),
      cell("Consumers", count(consumers), held && `${count(held)} held`),
      cell("Waiting", count(waiting), delayed && `${count(delayed)} delayed`),
      cell("Oldest", duration(oldest_age)),
      cell("Size", size(size_bytes), `of ${size(size_bytes_max)}`),
    );
  },
});
