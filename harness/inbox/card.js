addCard({
  name: "inbox",
  title: "Inbox",
  layout: "names",
  columns: ["Text"],
  totals: ({ listed, calls }) => [listed.length, counted(calls, "call")],
  row: (text) => html("tr", {}, html("th", { scope: "row" }, visible(text))),
});
