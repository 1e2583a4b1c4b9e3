"""Animated pictures of runs of the partition lab, for README and docs.

    python -m tests.support.repository.animated_runs

They are SVG without script, so that GitHub shows them, and have the reader's light or dark colours. The layout is that
of ``zmqcluster/tools/web/shared/picture.js``. Elements that change alike share a class, which keeps the files small.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import combinations, count, pairwise
from pathlib import Path

from zmqcluster.program.load import load
from zmqcluster.testing.simulation import Simulation
from zmqcluster.tools.lab.frame import LabFrame
from zmqcluster.tools.lab.script import DOWN, PROGRAMS, UP, Action, Script
from zmqcluster.tools.lab.sentences import describe
from zmqcluster.tools.lab.simulated_run import SimulatedRun, run_script
from zmqcluster.tools.lab.story import story

IMAGES = Path(__file__).parents[3] / "docs" / "images"
PICTURES = {"partition.svg": ["available"], "consistency.svg": list(PROGRAMS)}  # with the programs that each shows
ACTIONS = (Action(1_500, "cut", ("abc", "de")), Action(6_500, "heal"), Action(9_500, "crash", ("b",)))
SCRIPT = Script("", 17, 5, 14_000, ACTIONS)

WIDTH, HEIGHT, TITLE_HEIGHT, CENTRE_Y = 460, 480, 60, 208  # of one run
RADIUS, NODE_RADIUS, DOT_RADIUS, DOT_SPACE = 132, 45, 4.3, 7
GOLDEN_ANGLE = math.pi * (3 - math.sqrt(5))
FLIGHT_MS, JUMP_MS = 600, 1

STYLE = """
svg{--panel:#fff;--ink:#1d2327;--faint:#646c72;--line:#e2dfd7;--good:#0b7a5b;--look:#b25e00;--bad:#bb2b2b}
@media(prefers-color-scheme:dark){
svg{--panel:#1b1f23;--ink:#e7e5df;--faint:#98a0a6;--line:#2d3338;--good:#45c49a;--look:#f2ab4b;--bad:#ff7d73}}
text{font:600 17px system-ui,sans-serif;text-anchor:middle;fill:var(--ink)}
.faint{font-weight:400;fill:var(--faint)}
.panel{fill:var(--panel);stroke:var(--line)}
.node{fill:var(--panel);stroke:var(--good);stroke-width:1.6}
.link{stroke:var(--good);stroke-opacity:.35}
.cut{stroke:var(--bad);stroke-width:2.5;stroke-linecap:round;stroke-dasharray:1 7}
"""

Point = tuple[float, float]
Steps = list[tuple[int, str]]  # a style, and from which ms on it applies


@dataclass(slots=True)
class Styles:
    """The animations of a picture: a class for each, by its rule."""

    classes: dict[str, str] = field(default_factory=dict)

    def animate(self, steps: Steps, change_ms: int = JUMP_MS) -> str:
        """Return the class of an animation that takes ``change_ms`` from each style to the next."""
        kept = [steps[0], *(step for before, step in pairwise(steps) if step[1] != before[1])]
        frames = [f"0%{{{kept[0][1]}}}"]
        for (_, before), (at_ms, style) in pairwise(kept):
            frames += [f"{_percent(at_ms)}{{{before}}}", f"{_percent(at_ms + change_ms)}{{{style}}}"]
        return self.classes.setdefault("".join([*frames, f"to{{{kept[-1][1]}}}"]), f"a{len(self.classes)}")

    def show(self, moments: Iterable[tuple[int, bool]]) -> str:
        """Return the class of what is there at some moments only."""
        return self.animate([(at_ms, f"opacity:{int(is_there)}") for at_ms, is_there in moments])

    def __str__(self) -> str:
        time = f"{SCRIPT.until_ms / 1_000:g}s infinite"
        return "".join(f"@keyframes {a}{{{rule}}}.{a}{{animation:{a} {time}}}\n" for rule, a in self.classes.items())


def _percent(at_ms: int) -> str:
    return f"{100 * at_ms / SCRIPT.until_ms:.3f}%"


def draw(programs: list[str]) -> str:
    """Return the picture of the same faults with each program, side by side."""
    styles = Styles()
    top = TITLE_HEIGHT if len(programs) > 1 else 0
    panels = [
        f'<g transform="translate({WIDTH * index} {top})">{_panel(key, styles, top)}</g>\n'
        for index, key in enumerate(programs)
    ]
    width = WIDTH * len(programs)
    head = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {top + HEIGHT}" width="{width}">'
    return f"{head}<style>{STYLE}{styles}</style>\n{''.join(panels)}</svg>\n"


def _panel(key: str, styles: Styles, top: int) -> str:
    """Return one run. Its title, if there is one, is ``top`` high and above the origin."""
    program = PROGRAMS[key]
    run = SimulatedRun(SCRIPT)
    run_script(run, load(program.path), _steady)
    places = _places(run)
    parts = [
        *_edges(run, places, styles),
        *_cuts(run, styles),
        *_nodes(run, places, styles),
        *_dots(run, places, styles),
    ]
    panel = f'<rect class="panel" x="5" y="{5 - top}" width="{WIDTH - 10}" height="{HEIGHT + top - 10}" rx="14"/>'
    title = f'<text y="-20">{program.title}</text><text class="faint" y="2">{program.choice}</text>' if top else ""
    cluster = f'<g transform="translate(0 {CENTRE_Y})">{"".join(parts)}</g>'
    return f'{panel}<g transform="translate({WIDTH // 2} 0)">{title}{cluster}{"".join(_captions(run, styles))}</g>'


def _steady(simulation: Simulation) -> None:
    """Take chance out of the network. Else each change of what nodes send would change the picture a little."""
    spans = {"latency_ms": 1, "gossip_ms": 1, "retry_ms": 100, "notice_ms": 50}
    simulation.weather(gossip_loss=0, outlives_cut=0, gives_up=0, **{name: (ms, ms) for name, ms in spans.items()})


def _places(run: SimulatedRun) -> dict[str, Point]:
    names = list(run.frames[0][1].nodes)
    angles = {name: 2 * math.pi * index / len(names) - math.pi / 2 for index, name in enumerate(names)}
    return {name: (RADIUS * math.cos(angle), RADIUS * math.sin(angle)) for name, angle in angles.items()}


def _edges(run: SimulatedRun, places: Mapping[str, Point], styles: Styles) -> Iterator[str]:
    for one, other in combinations(places, 2):
        moments = [
            (at_ms, any((each.one, each.other, each.state) == (one, other, UP) for each in frame.edges))
            for at_ms, frame in run.frames
        ]
        yield f'<line class="link {styles.show(moments)}" {_ends(places[one], places[other])}/>'


def _cuts(run: SimulatedRun, styles: Styles) -> Iterator[str]:
    """The line between a, b, c and d, e."""
    moments = [(at_ms, bool(frame.cuts)) for at_ms, frame in run.frames]
    yield f'<line class="cut {styles.show(moments)}" {_ends((-78, -160), (18, 180))}/>'


def _ends(start: Point, end: Point) -> str:
    return f'x1="{start[0]:.0f}" y1="{start[1]:.0f}" x2="{end[0]:.0f}" y2="{end[1]:.0f}"'


def _nodes(run: SimulatedRun, places: Mapping[str, Point], styles: Styles) -> Iterator[str]:
    for name, (x, y) in places.items():
        steps = [(at_ms, f"opacity:{0.25 if frame.nodes[name] == DOWN else 1}") for at_ms, frame in run.frames]
        disc = f'<circle class="node" cx="{x:.0f}" cy="{y:.0f}" r="{NODE_RADIUS}"/>'
        label = f'<text x="{x:.0f}" y="{y + NODE_RADIUS + 19:.0f}">{name}</text>'
        yield f'<g class="{styles.animate(steps)}">{disc}{label}</g>'


def _captions(run: SimulatedRun, styles: Styles) -> Iterator[str]:
    """The sentence on the workers, and below it the last fault."""
    sentences = [(at_ms, describe(frame, run.workers).workers) for at_ms, frame in run.frames]
    faults = [(0, "")] + [(event.at_ms, event.text) for event in story(run) if event.kind == "fault"]
    for steps, css, y in ((sentences, "", HEIGHT - 52), (faults, "faint ", HEIGHT - 28)):
        for text in dict.fromkeys(text for _, text in steps if text):
            shown = styles.show([(at_ms, each == text) for at_ms, each in steps])
            yield f'<text class="{css}{shown}" y="{y}">{text}</text>'


@dataclass(slots=True)
class Dot:
    """One copy of a worker; ``node`` is None while it does not run."""

    node: str | None = None
    slot: int = 0
    places: Steps = field(default_factory=list)
    looks: Steps = field(default_factory=list)


def _dots(run: SimulatedRun, places: Mapping[str, Point], styles: Styles) -> Iterator[str]:
    dots: dict[str, list[Dot]] = {worker: [Dot(), Dot()] for _, frame in run.frames for worker in frame.workers}
    for at_ms, frame in run.frames:
        _move(dots, frame)
        for worker, copies in dots.items():
            colour = "look" if len(frame.workers.get(worker, ())) > 1 else "good"
            for dot in copies:
                dot.looks.append((at_ms, f"opacity:{int(dot.node is not None)};fill:var(--{colour})"))
                if dot.node is not None:
                    dot.places.append((at_ms, _transform(places[dot.node], dot.slot)))
    for dot in (dot for copies in dots.values() for dot in copies if dot.places):
        moved = styles.animate(dot.places, FLIGHT_MS)
        yield f'<g class="{moved}"><circle class="{styles.animate(dot.looks)}" r="{DOT_RADIUS}"/></g>'


def _move(dots: Mapping[str, list[Dot]], frame: LabFrame) -> None:
    """Let each dot stay with its node, or go to one where its worker has started, to the first free slot."""
    for worker, copies in dots.items():
        nodes = frame.workers.get(worker, ())
        free = [dot for dot in copies if dot.node not in nodes]
        for dot in free:
            dot.node = None
        for node in nodes:
            if all(dot.node != node for dot in copies):
                taken = {dot.slot for others in dots.values() for dot in others if dot.node == node}
                dot = free.pop(0)
                dot.node, dot.slot = node, next(slot for slot in count() if slot not in taken)


def _transform(centre: Point, slot: int) -> str:
    far, angle = DOT_SPACE * math.sqrt(slot + 0.5), slot * GOLDEN_ANGLE
    return f"transform:translate({centre[0] + far * math.cos(angle):.0f}px,{centre[1] + far * math.sin(angle):.0f}px)"


if __name__ == "__main__":
    logging.disable()  # what the nodes say of their faults
    IMAGES.mkdir(exist_ok=True)
    for name, programs in PICTURES.items():
        (IMAGES / name).write_text(draw(programs))
