"""The tables that the benchmark writes for `docs/performance.md`."""

from __future__ import annotations

from pathlib import Path

from bench import compare, page
from bench.figures.figure import summary

PAGE = Path(__file__).parents[2] / "docs" / "performance.md"


def row(title: str, build: str, clients: int, ratio: float) -> page.Row:
    return {"title": title, "ours": build, "load": {"clients": clients}, "ratio": ratio}


def test_plain_python_stands_beside_the_compiled_package() -> None:
    rows = [
        row("both", "interpreted", 1, 0.5),
        row("both", "compiled", 1, 1),
        row("both", "interpreted", 64, 2),
        row("both", "compiled", 64, 3),
        row("one", "interpreted", 1, 4),
    ]
    killed = summary("killed", "ms", [0.25, 0.5, 90], {"Go": [1700.4], "etcd": []})
    text = page.markdown(rows, [killed])
    assert page.machine() in text
    assert "| both | 1 / 64 | 0.50 / 2.00 | 1.00 / 3.00 |\n| one | 1 | 4.00 | not built |\n" in text
    assert "| killed | 0.5 ms | Go 1,700 ms |\n" in text


def test_the_page_has_each_main_row() -> None:
    text = PAGE.read_text()
    for table in compare.MAIN_TABLES:
        assert f"| {table.title} | {' / '.join(map(str, table.goals))} |" in text
