"""Draws the plot of the README from a table on the page of benchmarks. It needs matplotlib.

python3 tests/e2e/readme_plots.py
"""

import itertools
import pathlib

import matplotlib.pyplot as plt

FOLDER = pathlib.Path(__file__).parents[2] / "docs" / "reference"
COLOURS = ["#1f6f8b", "#e0a030"]

# A second run must write the same files.
plt.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "slipring", "font.family": "sans-serif"})


def table(corner):
    """The rows of the table whose first cell is `corner`, each by its first cell."""
    lines = (FOLDER / "benchmarks.md").read_text().splitlines()
    lines = itertools.dropwhile(lambda line: not line.startswith(f"| {corner} |"), lines)
    cells = [line.replace("`", "").strip("| ").split(" | ") for line in itertools.takewhile(bool, lines)]
    (_, *columns), _, *rows = cells
    return {name: dict(zip(columns, values, strict=True)) for name, *values in rows}


def draw(name, title, labels, series, mark):
    """Draws a group of bars for each label, and a line at the value of `mark`."""
    figure, axes = plt.subplots(figsize=(5.4, 3.2), layout="constrained")
    height = 0.8 / len(series)
    for index, (legend, values) in enumerate(series.items()):
        places = [row + (index + 0.5) * height - 0.4 for row in range(len(labels))]
        bars = axes.barh(places, values, height, label=legend, color=COLOURS[index])
        axes.bar_label(bars, padding=3, fontsize=9)
    axes.axvline(mark[0], label=mark[1], color="grey", linestyle=":", zorder=0)
    axes.set_yticks(range(len(labels)), labels)
    axes.invert_yaxis()
    axes.margins(x=0.1)
    axes.spines[["top", "right"]].set_visible(False)
    figure.suptitle(title, fontsize=11)
    figure.legend(loc="outside lower center", ncols=3, frameon=False, fontsize=9)
    figure.savefig(FOLDER / name, metadata={"Date": None, "Creator": None})


def zones():
    rows = table("median, ms")
    labels = ["GET", "SET", "five transactions in a pipeline", "WATCH, GET, MULTI"]
    series = {f"on {role}": [float(rows[label][role]) for label in labels] for role in ("the leader", "a follower")}
    title = "Median latency in ms: zones 20 ms apart, syncs of 10 ms"
    draw("zones.svg", title, labels, series, (20, "one round trip"))


if __name__ == "__main__":
    zones()
