"""Shapes: how the codec takes the values of a class apart, and puts them together again.

A *shape* belongs to one class, and native/message_types.py chooses it when that class is registered. Each family of
classes keeps its fields in another way, and so has a shape of its own. The shapes define the result: the fast paths in
native/encoding handle only the usual values, and leave all others and all errors to them.

    shape.py            the base class of shapes, and the rules that all shapes follow
    dataclass_shape.py  dataclasses
    record_shapes.py    attrs classes, and the Structs of msgspec
    record_fields.py    the fields of dataclasses, attrs classes and Structs, in one form
    model_shape.py      models of pydantic
    base64_fields.py    the fields with pydantic's ``Base64Str``, which the gateway encodes again
    tuple_shape.py      named tuples
    library_shape.py    classes without fields, such as a deque, a path or a URL
    numpy_shapes.py     the arrays and scalars of numpy
    numpy_dtypes.py     the dtypes of numpy
    custom_shape.py     a class with its own ``encode`` and ``decode``
"""
