"""The record of a soak: its events, violations, histories, samples and plots."""

import collections
import contextlib
import html
import json
import shutil
import threading
import time
import traceback

from soak_checkers import DONE, REJECTED, UNKNOWN

# Further violations of one subject go only to the file.
PRINTED_MAX = 10
WIDTH = 900
HEIGHT = 320


class Report:
    def __init__(self, folder, seed):
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        self.folder = folder
        self.seed = seed
        self.began = time.monotonic()
        self.lock = threading.RLock()
        self.events = []
        self.violations = collections.Counter()
        self.outcomes = collections.defaultdict(collections.Counter)
        self.latencies = collections.defaultdict(list)
        # For each quantity and source, the pairs of a second and a value.
        self.samples = collections.defaultdict(lambda: collections.defaultdict(list))

    def now(self):
        return time.monotonic() - self.began

    def append(self, name, line):
        with self.lock, (self.folder / name).open("a") as file:
            print(line, file=file)

    def say(self, text, is_printed=True):
        # Node logs have the time in UTC, and histories the seconds of the run.
        line = f"{time.strftime('%H:%M:%S', time.gmtime())} {self.now():6.1f} s  {text}"
        self.append("soak.log", line)
        if is_printed:
            print(line, flush=True)

    def event(self, text):
        self.events.append((self.now(), text))
        self.say(text)

    def violation(self, subject, text):
        with self.lock:
            self.violations[subject] += 1
            self.say(f"VIOLATION in {subject}: {text}", self.violations[subject] <= PRINTED_MAX)

    @contextlib.contextmanager
    def checking(self, subject):
        """Reports an exception as a violation, and goes on."""
        try:
            yield
        except Exception as error:  # noqa: BLE001
            self.violation(subject, f"{type(error).__name__}: {error}")
            self.say(traceback.format_exc(), is_printed=False)

    def operation(self, workload, op):
        with self.lock:
            self.append(f"history-{workload}.jsonl", json.dumps(vars(op)))
            self.outcomes[workload][op.outcome] += 1
            if op.outcome == DONE and op.kind not in ("state", "moment", "rewind"):
                self.latencies[workload].append(1000 * (op.ended - op.began))

    def sample(self, quantity, source, value):
        with self.lock:
            self.samples[quantity][source].append((self.now(), value))
            self.append("samples.csv", f"{self.now():.0f},{quantity},{source},{value:.1f}")

    def progress(self):
        """Prints the totals, samples the latencies since the last call, and draws all plots."""
        with self.lock:
            total = sum(self.outcomes.values(), collections.Counter())
            self.say(f"{describe(total)}; violations: {self.violations.total()}")
            for workload, latencies in self.latencies.items():
                latencies.sort()
                self.sample("latency-median-ms", workload, latencies[len(latencies) // 2])
                self.sample("latency-p99-ms", workload, latencies[len(latencies) * 99 // 100])
            self.latencies.clear()
            for quantity, series in self.samples.items():
                (self.folder / f"{quantity}.svg").write_text(plot(quantity, series, self.events, self.now()))

    def summary(self):
        for workload, outcomes in sorted(self.outcomes.items()):
            self.say(f"{workload}: {describe(outcomes)}")
        self.progress()
        self.say(f"logs, histories and plots are in {self.folder}")


def describe(outcomes):
    return ", ".join(f"{outcomes[outcome]} {outcome}" for outcome in (DONE, REJECTED, UNKNOWN))


def plot(title, series, events, seconds):
    """An SVG with a line for each series. Each event is a grey mark with a tooltip."""
    top = max(value for points in series.values() for _, value in points) or 1
    frame = f"-60 -40 {WIDTH + 220} {HEIGHT + 80}"
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="{frame}" font-family="sans-serif" font-size="12">',
        '<rect x="-60" y="-40" width="100%" height="100%" fill="white"/>',
        f'<text y="-18" font-size="16">{title}</text>',
    ]
    for second, text in events:
        mark = f"M{WIDTH * second / seconds:.1f} 0v{HEIGHT}"
        parts.append(f'<path d="{mark}" stroke="#eee" stroke-width="2"><title>{html.escape(text)}</title></path>')
    for share in (0, 0.25, 0.5, 0.75, 1):
        y = HEIGHT * (1 - share)
        parts.append(f'<path d="M0 {y}h{WIDTH}" stroke="#ccc"/>')
        parts.append(f'<text x="-8" y="{y + 4}" text-anchor="end">{top * share:.0f}</text>')
        parts.append(f'<text x="{WIDTH * share - 20}" y="{HEIGHT + 20}">{seconds * share / 60:.1f} min</text>')
    for index, (name, points) in enumerate(sorted(series.items())):
        colour = f"hsl({360 * index // len(series)},75%,{30 + index % 2 * 18}%)"
        line = " ".join(f"{WIDTH * second / seconds:.1f},{HEIGHT * (1 - value / top):.1f}" for second, value in points)
        parts.append(f'<polyline points="{line}" fill="none" stroke="{colour}"/>')
        parts.append(f'<text x="{WIDTH + 15}" y="{10 + 18 * index}" fill="{colour}">{name}</text>')
    return "\n".join([*parts, "</svg>"])
