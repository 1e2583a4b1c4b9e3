"""Values and annotations: how the Bus, the gateway and the shell check a value against a type, and convert it.

rules.py       the table of the rules in which the Bus and the shell differ
reader.py      reads an annotation once, and makes a tree of converters; hint.py is the structure of an annotation
converter.py   the base of converters, and ``Misfit``
singles.py     numbers, times, enums and literals; text_forms.py reads them from text
containers.py  sequences, mappings and TypedDicts
unions.py      chooses the member of a union
records.py     the program's classes; record_layout.py says how each takes a dict
parsers.py     the parsers of pydantic and msgspec, which go first, and what validators get
plain.py       encoded values, and their plain forms if this program lacks their classes
"""
