#!/usr/bin/env python3
"""Draws the plots of docs/reference/speed.md from the tables that all.sh has kept."""

import argparse
import importlib
import re
from pathlib import Path
from typing import Any

pyplot: Any = importlib.import_module("matplotlib.pyplot")
# The colors of Okabe and Ito, which color-blind readers can tell apart.
BLUE, SKY, ORANGE, RED, GRAY = "#0072b2", "#56b4e9", "#e69f00", "#d55e00", "#999999"
SYSTEMS = {"paxos": ("Quorate, Paxos", BLUE), "raft": ("Quorate, Raft", SKY), "etcd": ("etcd", ORANGE), "redis": ("one Redis", GRAY)}
STORES = {"6": ("6 nodes, 1 group", BLUE), "6/2": ("6 nodes, 2 groups", ORANGE), "4/4": ("4 nodes, 4 groups", RED)}
STYLE = {
    "font.family": "sans-serif",
    "font.sans-serif": ["DejaVu Sans"],
    "font.size": 9,
    "axes.spines.top": False,
    "axes.spines.right": False,
    "figure.constrained_layout.use": True,
    # Text stays text, and equal results give equal files.
    "svg.fonttype": "none",
    "svg.hashsalt": "quorate",
}
Row = dict[str, str]
# The values of a bar for each row, by its name and color.
Series = dict[tuple[str, str], list[float]]


def tables(path: Path) -> list[list[Row]]:
    """Reads the Markdown tables of a file."""
    found = []
    for text in re.findall(r"(?:^\|.*\n)+", path.read_text(), re.MULTILINE):
        head, _, *rows = ([cell.strip() for cell in line.strip("|").split("|")] for line in text.splitlines())
        found.append([dict(zip(head, row, strict=True)) for row in rows])
    return found


def numbers(cell: str) -> list[float]:
    """Reads the numbers of a cell."""
    return [float(one) for one in re.findall(r"[\d.]+", cell.replace(",", ""))]


def bars(axes: Any, title: str, rows: list[str], series: Series, label: str = "{:,.0f}") -> None:
    """Draws a group of bars for each row, with the values beside them."""
    height = 0.84 / len(series)
    for at, ((name, color), values) in enumerate(series.items()):
        places = [row - 0.42 + (at + 0.5) * height for row in range(len(rows))]
        axes.bar_label(axes.barh(places, values, height, label=name, color=color), fmt=label, padding=2, fontsize=8)
    axes.set_yticks(range(len(rows)), rows)
    axes.set_ylim(len(rows) - 0.5, -0.5)
    axes.set_title(title, loc="left", fontsize=10)
    axes.margins(x=0.16)
    axes.set_xticks([])
    axes.spines["bottom"].set_visible(False)


def throughput(results: Path) -> Any:
    """Draws puts and gets beside etcd and Redis."""
    figure, panels = pyplot.subplots(1, 2, figsize=(8, 3.8), sharey=True)
    for axes, workload, rows in zip(panels, ("puts", "gets"), tables(results / "throughput.txt"), strict=True):
        crowds = [row["clients"].partition("x") for row in rows]
        names = [f"{count} client{'s' * (count != '1')}" + f",\npipelines of {length}" * bool(length) for count, _, length in crowds]
        series = {look: [numbers(row[f"{system} {workload}/s"])[0] for row in rows] for system, look in SYSTEMS.items()}
        bars(axes, f"{workload.capitalize()} a second", names, series)
    return figure


def failover(results: Path) -> Any:
    """Draws the pauses of writes after the loss of the leader."""
    figure, axes = pyplot.subplots(figsize=(8, 2.2))
    runs = [tables(results / f"{how}.txt")[0] for how in ("killed", "frozen")]
    series: Series = {}
    for rows in runs:
        for row in rows:
            series.setdefault(SYSTEMS[row["system"]], []).append(float(row["median ms"]))
    bars(axes, "Longest pause of writes, ms", ["leader killed", "leader frozen"], series)
    return figure


def growth(results: Path) -> Any:
    """Draws the rate and the CPU of larger stores, as ratios to three nodes."""
    figure, (rates, costs) = pyplot.subplots(1, 2, figsize=(8, 5.2), sharey=True)
    [rows] = tables(results / "growth.txt")
    names = [row["load"].rpartition(",")[0].replace("`", "") for row in rows]
    for axes, title, at in ((rates, "Rate, to 3 nodes", 0), (costs, "Busiest node's CPU, to 3 nodes", 2)):
        series = {look: [numbers(row[store])[at] / numbers(row["3"])[at] for row in rows] for store, look in STORES.items()}
        bars(axes, title, names, series, "{:.2f}")
        axes.axvline(1, color=GRAY, linewidth=0.6, zorder=0)
    return figure


def main() -> None:
    """Writes one SVG file for each plot."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("results", type=Path)
    parser.add_argument("out", type=Path)
    args = parser.parse_args()
    pyplot.rcParams.update(STYLE)
    for draw in (throughput, failover, growth):
        figure, path = draw(args.results), args.out / f"speed-{draw.__name__}.svg"
        figure.legend(*figure.axes[0].get_legend_handles_labels(), loc="outside lower center", ncols=4, frameon=False)
        figure.savefig(path, metadata={"Date": None, "Creator": None})
        print(path)


if __name__ == "__main__":
    main()
