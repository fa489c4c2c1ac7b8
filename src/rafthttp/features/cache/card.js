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
