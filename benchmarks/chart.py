"""The README's bar chart of the Bus beside its peers, as a plain SVG. figures.py gives it the recorded figures.

A *panel* shows one figure, with a bar for each contender. Whether the Bus wins or loses with its default settings
decides the panel's section. The bar for ``direct_ipc`` has no part in that.
The picture has its own background, so that it is legible on a light page and on a dark one.
"""

from __future__ import annotations

from html import escape
from typing import NamedTuple

OURS = "Bus"
DIRECT_IPC = "direct_ipc"
PEERS = ("pyzmq", "Zenoh", "NATS")
TITLE = "The Bus beside pyzmq and Zenoh"
AHEAD, BEHIND, ABSENT = "The Bus is ahead or level", "The Bus is behind", "Not measured"
LEGEND = (
    "Bus: the default settings, which decide the section. "
    "direct_ipc: the Bus with this option, which does not apply to encrypted links."
)
PEER_COLOUR, INK, FAINT_INK, RULE = "#afb8c1", "#1f2328", "#59636e", "#d1d9e0"
OUR_COLOURS = {OURS: "#0969da", DIRECT_IPC: "#80ccff"}

# in pixels
MARGIN = 20
COLUMNS_COUNT = 3
PANEL_WIDTH = 270
WIDTH = 2 * MARGIN + COLUMNS_COUNT * PANEL_WIDTH
TITLE_HEIGHT, HEADING_HEIGHT, PANEL_TITLE_HEIGHT, PANEL_GAP = 78, 40, 40, 14
NAME_WIDTH, BAR_WIDTH_MAX, BAR_HEIGHT, BAR_STEP = 68, 120, 13, 18


class Bar(NamedTuple):
    contender: str
    value: float
    label: str


class Panel(NamedTuple):
    title: str
    unit: str
    is_more_better: bool
    bars: list[Bar]  # ours first; none if the figure was not measured

    def section(self) -> str:
        """The Bus is behind if any peer is better."""
        if not self.bars:
            return ABSENT
        values = [bar.value for bar in self.bars if bar.contender != DIRECT_IPC]
        best = max(values) if self.is_more_better else min(values)
        return AHEAD if self.bars[0].value == best else BEHIND


def sections_of(panels: list[Panel]) -> dict[str, list[Panel]]:
    sections = {name: [panel for panel in panels if panel.section() == name] for name in (AHEAD, BEHIND, ABSENT)}
    return {name: own for name, own in sections.items() if own}


def description(panels: list[Panel]) -> str:
    """Return the alt text."""
    lost = [panel.title[0].lower() + panel.title[1:] for panel in panels if panel.section() == BEHIND]
    summary = f"Bar chart: the Bus beside pyzmq and Zenoh in {len(panels)} loads."
    return f"{summary} It is behind in: {'; '.join(lost)}" if lost else summary


def text(x: int, y: int, content: str, size: int = 13, colour: str = INK, weight: str = "normal") -> str:
    return f'<text x="{x}" y="{y}" font-size="{size}" fill="{colour}" font-weight="{weight}">{escape(content)}</text>'


def panel_elements(panel: Panel, left: int, top: int) -> list[str]:
    direction = "more is better" if panel.is_more_better else "less is better"
    elements = [
        text(left, top + 14, panel.title, 14, weight="bold"),
        text(left, top + 31, f"{panel.unit}; {direction}", 12, FAINT_INK),
    ]
    x = left + NAME_WIDTH
    for number, bar in enumerate(panel.bars):
        y = top + PANEL_TITLE_HEIGHT + number * BAR_STEP
        width = max(1, round(BAR_WIDTH_MAX * bar.value / max(each.value for each in panel.bars)))
        colour = OUR_COLOURS.get(bar.contender, PEER_COLOUR)
        weight = "bold" if bar.contender == OURS else "normal"
        elements += [
            text(left, y + 11, bar.contender, weight=weight),
            f'<rect x="{x}" y="{y}" width="{width}" height="{BAR_HEIGHT}" fill="{colour}"/>',
            text(x + width + 5, y + 11, bar.label, weight=weight),
        ]
    return elements


def draw(panels: list[Panel], caption: str) -> str:
    elements = [
        text(MARGIN, 32, TITLE, 19, weight="bold"),
        text(MARGIN, 52, caption, 12, FAINT_INK),
        text(MARGIN, 68, LEGEND, 12, FAINT_INK),
    ]
    top = TITLE_HEIGHT
    for heading, own in sections_of(panels).items():
        elements.append(text(MARGIN, top + 22, heading, 16, weight="bold"))
        elements.append(f'<path d="M{MARGIN} {top + 30}H{WIDTH - MARGIN}" stroke="{RULE}"/>')
        top += HEADING_HEIGHT
        for first in range(0, len(own), COLUMNS_COUNT):
            line = own[first : first + COLUMNS_COUNT]
            for column, panel in enumerate(line):
                elements += panel_elements(panel, MARGIN + column * PANEL_WIDTH, top)
            top += PANEL_TITLE_HEIGHT + BAR_STEP * max(len(panel.bars) for panel in line) + PANEL_GAP
    size = f'width="{WIDTH}" height="{top}"'
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {WIDTH} {top}" role="img"',
            '  font-family="Helvetica, Arial, sans-serif">',
            f"<title>{escape(description(panels))}</title>",
            f'<rect {size} rx="6" fill="#ffffff" stroke="{RULE}"/>',
            *elements,
            "</svg>\n",
        ]
    )
