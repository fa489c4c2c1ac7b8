const jobTroubles = ({ failing, overdue }) => [
  { tone: "bad", applies: (job) => job.failures, exists: failing, one: "is failing", many: "are failing" },
  { tone: "warning", applies: (job) => job.is_overdue, exists: overdue, one: "is overdue", many: "are overdue" },
  { tone: "warning", applies: (job) => job.outcome === "interrupted", one: "was interrupted", many: "were interrupted" },
];

addCard({
  name: "jobs",
  title: "Jobs",
  layout: "verdicts",
  columns: ["Job", "Outcome", "Runs on", "Last run", "Next run"],
  totals: ({ total, failing, overdue }) => [total, `${count(total)} declared`, `${count(failing)} failing`, `${count(overdue)} overdue`],
  troubles: (summary) => findTroubles("Job", jobTroubles(summary), summary.listed),
  row(job, now, summary) {
    const { outcome, failures, is_overdue, last_run, next_run } = job;
    const tone = jobTroubles(summary).find(({ applies }) => applies(job))?.tone ?? (outcome ? "good" : "unknown");
    const words = [outcome ?? "no known run", is_overdue && "overdue", failures && `${counted(failures, "failure")} in a row`];
    const relative = (moment) => (moment > now ? `in ${duration(moment - now)}` : `${duration(now - moment)} ago`);
    const time = (label, moment) => (moment == null ? cell(label, NONE) : cell(label, relative(moment), utc(moment)));
    return html(
      "tr",
      { class: tone },
      html("th", { scope: "row" }, ...lines(visible(job.name), visible(job.schedule))),
      html("td", { class: "health" }, ...lines(words.filter(Boolean).join(", "), visible(job.error))),
      cell("Runs on", visible(job.runs_on) ?? NONE, !job.runs_on && job.last_on && `last on ${visible(job.last_on)}`),
      time("Last run", last_run),
      time("Next run", next_run),
    );
  },
});
