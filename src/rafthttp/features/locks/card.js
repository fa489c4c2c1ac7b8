addCard({
  name: "locks",
  title: "Longest waits for locks",
  layout: "names",
  columns: ["Lock", "Holder", "First waiter", "Waiters", "Longest wait"],
  totals: ({ held, awaited, waiters }) => [awaited, `${count(held)} held`, `${counted(waiters, "waiter")} for ${counted(awaited, "lock")}`],
  row({ name, holder, holder_age, waiters, first_waiter, longest_wait }) {
    return html(
      "tr",
      {},
      html("th", { scope: "row" }, ...lines(visible(name))),
      cell("Holder", visible(holder), holder_age != null && `asked ${duration(holder_age)} ago`),
      cell("First waiter", visible(first_waiter)),
      cell("Waiters", count(waiters)),
      cell("Longest wait", longest_wait == null ? "not known" : duration(longest_wait)),
    );
  },
});
