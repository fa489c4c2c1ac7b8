addCard({
  name: "cache",
  title: "Cache",
  layout: "names figures",
  columns: ["Namespace", "Keys", "Size", "Hits", "Misses", "Evictions"],
  totals: ({ total, keys, size_bytes }) => [total, `${counted(keys, "key")} in ${counted(total, "namespace")}`, size(size_bytes)],
  row({ name, keys, size_bytes, size_bytes_max, hits, misses, evictions }) {
    return html(
      "tr",
      {},
      html("th", { scope: "row" }, ...lines(visible(name))),
      cell("Keys", count(keys)),
      cell("Size", size(size_bytes), size_bytes_max && `of ${size(size_bytes_max)}`),
      cell("Hits", count(hits), hits && `${Math.floor((100 * hits) / (hits + misses))} % of reads`),
      cell("Misses", count(misses)),
      cell("Evictions", count(evictions)),
    );
  },
});

addCard({
  name: "local-reads",
  title: "Local reads",
  layout: "reasons",
  columns: ["Member", "Lease", "Reads", "Hits"],
  summaryOf: ({ cache }) => ({ listed: cache?.local_reads ?? [] }),
  totals: ({ listed }) => [listed.length, `${count(listed.filter(({ has_lease }) => has_lease).length)} of ${counted(listed.length, "member")} with a lease`],
  row({ id, has_lease, hits, misses, reason }) {
    const reads = hits == null ? null : hits + misses;
    return html(
      "tr",
      { class: has_lease ? "good" : "unknown" },
      html("th", { scope: "row" }, ...lines(visible(id))),
      html("td", { class: "health" }, ...lines(has_lease == null ? "not known" : has_lease ? "held" : "none", reason && visible(reason))),
      cell("Reads", count(reads)),
      cell("Hits", reads ? `${Math.floor((100 * hits) / reads)} %` : NONE),
    );
  },
});
