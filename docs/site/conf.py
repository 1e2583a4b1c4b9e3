"""Configuration of Sphinx."""

import gc
from pathlib import Path

import zmqcluster

gc.set_threshold(100_000)  # the trees of the pages live until the end, and each full collection scans them

project = html_title = "zmqcluster"
version = zmqcluster.__version__
extensions = ["myst_parser", "sphinx_copybutton"]
html_theme = "furo"
html_search_scorer = str(Path(__file__).with_name("scorer.js"))
html_show_copyright = html_show_sphinx = False
html_theme_options = {
    "light_css_variables": {"color-brand-primary": "#0b7a5b", "color-brand-content": "#0b7a5b"},
    "dark_css_variables": {"color-brand-primary": "#45c49a", "color-brand-content": "#45c49a"},
}
suppress_warnings = ["toc.not_included"]  # source code is reached by links alone
myst_heading_anchors = 3
toc_object_entries = False  # the pages of the API reference have a heading for each name
copybutton_exclude = ".linenos, .gp, .go"
