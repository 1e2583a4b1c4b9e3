"""Shapes: how the codec takes the values of a class apart, and puts them together again.

A *shape* belongs to one class, and native/message_types.py chooses it when that class is registered. Each family of
classes keeps its fields in another way, and so has a shape of its own. The shapes define the result: the fast paths in
native/encoding handle only the usual values, and leave all others and all errors to them.

    shape.py          the base class of shapes, and the rules that all shapes follow
    record_shapes.py  dataclasses, attrs classes, the Structs of msgspec, and named tuples
    model_shape.py    models of pydantic
    library_shape.py  classes without fields, such as a deque or a path, and those with an ``encode`` of their own
    numpy_shapes.py   the arrays, scalars and dtypes of numpy
"""
