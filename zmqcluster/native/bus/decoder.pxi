# Decodes the payloads of one subscription. A single value, or a record of single values, that has the expected types
# is used as it is. bus/values.py converts all others by their annotations.

from zmqcluster.native.codec cimport swap_reads_result

cdef enum:
    LEARNING_INTERVAL = 16              # records: if their kinds alternate, a reader for each costs more than it saves


cdef class BaseDecoder:
    """A subclass defines ``convert``, ``decode_unknown`` and ``decode_by_annotations``.

    Args:
        exact: the classes whose instances need no conversion; None for all.
        record: a class whose instances need none if their ``fields`` need none, or None.
        fields: by name, the ``exact`` of each.
    """
    cdef object exact, record
    cdef dict fields
    cdef list reader                    # a RecordReader for payloads like the last one, or None. Threads share it
    cdef uint32_t fitting_count
    cdef public bint expects_unknown    # the codec has refused the last payload, and a refusal is slow
    cdef public bint makes_views        # its arrays are read-only: see encoding/array_views.pxi
    cdef public bint reads_results      # of services, which have no class that is only served: see declarations.py
    cdef public object for_sender       # None, or it returns the decoder to use, given the scheduler and a node's name

    def __init__(self, exact, record, dict fields not None):
        self.exact = exact
        self.record = record
        self.fields = fields
        self.reader = [None]

    def decode(self, payload, str enum_values=None):
        """``enum_values`` is the codec's header, if it was kept apart from the payload. Raises only DecodeError."""
        if enum_values is None:
            return decode_payload(self, payload)
        return decode_bare_value(self, payload, enum_values)


cdef inline object decode_payload(BaseDecoder decoder, object payload):
    """Decode what ``encode_declaring`` has returned."""
    enum_values = None
    if is_bytes_with_headers(payload):
        enum_values, payload = split_enum_values(payload)
    if decoder.reads_results:
        return decode_result(decoder, payload, enum_values)
    return decode_bare_value(decoder, payload, enum_values)


cdef object decode_result(BaseDecoder decoder, object payload, object enum_values):
    cdef bint before = swap_reads_result(True)
    try:
        return decode_bare_value(decoder, payload, enum_values)
    finally:
        swap_reads_result(before)


cdef object decode_bare_value(BaseDecoder decoder, object payload, object enum_values):
    cdef RecordReader reader = <RecordReader>shared_item(decoder.reader, 0)
    try:
        if reader is not None and type(payload) is bytes:
            value = reader.read(<bytes>payload)
            if value is not None:
                return value
            decoder.reader[0] = None
        if decoder.makes_views:
            payload = viewable(payload)
        if decoder.expects_unknown:
            value = decoder.decode_unknown(payload)
            if value is not None:
                return value
        value = decode_whole(payload)
        if decoder.exact is None or fits_as_it_is(decoder, value, payload):
            return value
        return decoder.convert(value, payload)
    except Exception:                   # the codec chooses classes by their tags, but the annotations decide
        pass
    return decoder.decode_by_annotations(payload, enum_values)


cdef inline object decode_whole(object payload):
    cdef Cursor cursor
    if type(payload) is not bytes:
        return decode(payload)
    cursor.at = PyBytes_AS_STRING(payload)
    cursor.end = cursor.at + PyBytes_GET_SIZE(payload)
    return decode_message(&cursor)


cdef inline bint fits_as_it_is(BaseDecoder decoder, object value, object payload) except -1:
    if type(value) is not decoder.record:
        return type(value) in decoder.exact
    for name, exact in decoder.fields.items():
        if type(getattr(value, name)) not in exact:
            return False
    decoder.fitting_count += 1
    if decoder.fitting_count % LEARNING_INTERVAL == 0 and type(payload) is bytes:
        decoder.reader[0] = record_reader(<bytes>payload, decoder.record, decoder.fields)
    return True
