"""Fast paths for the common values of datetime, date, timedelta, Decimal and UUID.

extension_types.py defines the bytes and the errors. A reader of this file returns None for a payload that it is not
sure about, and the reader of that file then decides.
"""

cdef extern from *:
    """
    #include <datetime.h>
    #define zc_import_datetime() ((PyDateTime_IMPORT) == NULL ? -1 : 0)
    #define zc_is_fixed_zone(zone) Py_IS_TYPE(zone, Py_TYPE(PyDateTime_TimeZone_UTC))
    #define zc_new_datetime(year, month, day, hour, minute, second, microsecond, zone, fold) \\
        PyDateTimeAPI->DateTime_FromDateAndTimeAndFold( \\
            year, month, day, hour, minute, second, microsecond, zone, fold, PyDateTimeAPI->DateTimeType)
    #define zc_int_of_16_bytes(at) PyLong_FromUnsignedNativeBytes(at, 16, Py_ASNATIVEBYTES_BIG_ENDIAN)
    """
    # Not cpython.datetime, which imports the classes by name, and so fails while freezegun has replaced them.
    int import_datetime "zc_import_datetime"() except -1
    bint is_fixed_zone "zc_is_fixed_zone"(object zone) noexcept
    object new_datetime "zc_new_datetime"(int, int, int, int, int, int, int, object zone, int fold)
    object int_of_16_bytes "zc_int_of_16_bytes"(const char* at)
    PyObject* PyDateTime_TimeZone_UTC
    bint PyDateTime_CheckExact(object) noexcept
    bint PyDate_CheckExact(object) noexcept
    bint PyDelta_CheckExact(object) noexcept
    int PyDateTime_GET_YEAR(object) noexcept
    int PyDateTime_GET_MONTH(object) noexcept
    int PyDateTime_GET_DAY(object) noexcept
    int PyDateTime_DATE_GET_HOUR(object) noexcept
    int PyDateTime_DATE_GET_MINUTE(object) noexcept
    int PyDateTime_DATE_GET_SECOND(object) noexcept
    int PyDateTime_DATE_GET_MICROSECOND(object) noexcept
    int PyDateTime_DATE_GET_FOLD(object) noexcept
    PyObject* PyDateTime_DATE_GET_TZINFO(object) noexcept
    int PyDateTime_DELTA_GET_DAYS(object) noexcept
    int PyDateTime_DELTA_GET_SECONDS(object) noexcept
    int PyDateTime_DELTA_GET_MICROSECONDS(object) noexcept
    object PyDate_FromDate(int year, int month, int day)
    object PyDelta_FromDSU(int days, int seconds, int microseconds)
    object PyTimeZone_FromOffset(object offset)

cdef enum:
    SECOND_US = 1000000
    DAY_S = 86400
    EPOCH_ORDINAL = 719163  # of 1970-01-01
    ORDINAL_MAX = 3652059  # of 9999-12-31
    DELTA_DAYS_MAX = 999999999
    MARCH_TO_JANUARY_DAYS = 306
    ERA_DAYS = 146097  # of 400 years

cdef struct Day:
    int year
    int month
    int day

import_datetime()
cdef int64_t DAY_US = <int64_t>DAY_S * SECOND_US
cdef object Decimal = decimal.Decimal
cdef object UUID = uuid.UUID
cdef object UNKNOWN_SAFETY = uuid.SafeUUID.unknown
# A UUID is made without its constructor only while it has exactly the attributes that are set here.
cdef bint knows_uuid_slots = set(getattr(UUID, "__slots__", ())) == {"int", "is_safe", "__weakref__"}
cdef dict modules = sys.modules


cdef inline char* put_short_extension(Buffer* buffer, int code, size_t size_bytes) except NULL:
    """Append an extension of up to 255 bytes, and return where the caller must write its payload."""
    cdef char* at = reserve(buffer, 3 + size_bytes)
    at[0] = <char>0xc7
    at[1] = <char>size_bytes
    at[2] = <char>code
    buffer.used += 3 + size_bytes
    return at + 3


cdef inline int ordinal_of(object date) noexcept:
    """``date.toordinal()``. Years begin in March here, so that a leap day is the last one (Hinnant's algorithm)."""
    cdef unsigned int month = PyDateTime_GET_MONTH(date)
    cdef unsigned int year = PyDateTime_GET_YEAR(date) - (month <= 2)
    cdef unsigned int day_of_year = (153 * ((month + 9) % 12) + 2) // 5 + PyDateTime_GET_DAY(date)
    return 365 * year + year // 4 - year // 100 + year // 400 + day_of_year - MARCH_TO_JANUARY_DAYS


cdef inline Day day_of(int ordinal) noexcept:
    """The inverse of ``ordinal_of``."""
    cdef int days = ordinal - 1 + MARCH_TO_JANUARY_DAYS
    cdef int of_era = days % ERA_DAYS
    cdef int year = (of_era - of_era // 1460 + of_era // 36524 - of_era // (ERA_DAYS - 1)) // 365
    cdef int of_year = of_era - (365 * year + year // 4 - year // 100)
    cdef int month = (5 * of_year + 2) // 153
    cdef Day found
    found.year = days // ERA_DAYS * 400 + year + (month >= 10)
    found.month = (month + 2) % 12 + 1
    found.day = of_year - (153 * month + 2) // 5 + 1
    return found


cdef object zone_class():
    """ZoneInfo, or None while the program has not imported it."""
    return getattr(shared_get(modules, "zoneinfo"), "ZoneInfo", None)


cdef int put_datetime(Buffer* buffer, object value) except -1:
    cdef size_t start
    zone = <object>PyDateTime_DATE_GET_TZINFO(value)
    if zone is None:
        put_local_time(buffer, value, False, 0)
    elif <PyObject*>zone == PyDateTime_TimeZone_UTC:
        put_local_time(buffer, value, True, 0)
    elif is_fixed_zone(zone):
        put_local_time(buffer, value, True, microseconds_of(zone.utcoffset(value)))
    elif type(zone) is zone_class() and type(key := zone.key) is str:
        start = open_noted(buffer, DETAIL, False)
        put_local_time(buffer, value, True, microseconds_of(zone.utcoffset(value)))
        put_byte(buffer, 0x92)
        put_str(buffer, <str>key)
        put_byte(buffer, PyDateTime_DATE_GET_FOLD(value))
        close_extension(buffer, 15, start, False)
    else:
        put_scalar(buffer, value, scalar_writers[type(value)])
    return 0


cdef inline int64_t microseconds_of(object offset) noexcept:
    cdef int64_t seconds = <int64_t>PyDateTime_DELTA_GET_DAYS(offset) * DAY_S + PyDateTime_DELTA_GET_SECONDS(offset)
    return seconds * SECOND_US + PyDateTime_DELTA_GET_MICROSECONDS(offset)


cdef int put_local_time(Buffer* buffer, object value, bint is_aware, int64_t offset_us) except -1:
    cdef int fold = PyDateTime_DATE_GET_FOLD(value)
    cdef int64_t hours = <int64_t>(ordinal_of(value) - EPOCH_ORDINAL) * 24 + PyDateTime_DATE_GET_HOUR(value)
    cdef int64_t seconds = (hours * 60 + PyDateTime_DATE_GET_MINUTE(value)) * 60 + PyDateTime_DATE_GET_SECOND(value)
    cdef char* at = put_short_extension(buffer, 7, 16 if is_aware else 8 + fold)
    store64(at, seconds * SECOND_US + PyDateTime_DATE_GET_MICROSECOND(value))
    if is_aware:
        store64(at + 8, offset_us)
    elif fold:
        at[8] = 1
    return 0


cdef int put_date(Buffer* buffer, object value) except -1:
    store32(put_short_extension(buffer, 12, 4), ordinal_of(value))
    return 0


cdef int put_timedelta(Buffer* buffer, object value) except -1:
    cdef char* at = put_short_extension(buffer, 14, 12)
    store32(at, PyDateTime_DELTA_GET_DAYS(value))
    store32(at + 4, PyDateTime_DELTA_GET_SECONDS(value))
    store32(at + 8, PyDateTime_DELTA_GET_MICROSECONDS(value))
    return 0


cdef int put_uuid(Buffer* buffer, object value) except -1:
    number = value.int
    cdef uint64_t high = number >> 64
    cdef uint64_t low = PyLong_AsUnsignedLongLongMask(number)
    cdef char* at = put_short_extension(buffer, 9, 16)
    store64(at, high)
    store64(at + 8, low)
    return 0


cdef int put_decimal(Buffer* buffer, object value) except -1:
    cdef str text = str(value)
    cdef Py_ssize_t size_bytes = 0
    cdef const char* digits = utf8(text, &size_bytes)
    if size_bytes > 0xff or memchr(digits, c"e", size_bytes) != NULL:  # the caller's context may write "e" for "E"
        return put_scalar(buffer, value, scalar_writers[Decimal])
    copy_few(put_short_extension(buffer, 8, size_bytes), digits, size_bytes)
    return 0


cdef object read_common_scalar(int code, const char* at, size_t size_bytes):
    """Return the value of an extension with this payload, or None."""
    if code == 7:
        return read_datetime(at, size_bytes)
    if code == 8 and is_plain_decimal(at, at + size_bytes):
        return Decimal(text_or_none(at, size_bytes))
    if code == 9 and size_bytes == 16 and knows_uuid_slots:
        value = new_object(<PyTypeObject*>UUID)
        PyObject_GenericSetAttr(value, "int", int_of_16_bytes(at))
        PyObject_GenericSetAttr(value, "is_safe", UNKNOWN_SAFETY)
        return value
    if code == 12 and size_bytes == 4:
        return read_date(load32(at))
    if code == 14 and size_bytes == 12:
        return read_timedelta(<int32_t>load32(at), load32(at + 4), load32(at + 8))
    return None


cdef object read_datetime(const char* at, size_t size_bytes):
    cdef int64_t offset_us
    if size_bytes == 8 or (size_bytes == 9 and at[8] == 1):
        return datetime_of(<int64_t>load64(at), None, size_bytes == 9)
    if size_bytes != 16:
        return None
    offset_us = <int64_t>load64(at + 8)
    if offset_us == 0:
        return datetime_of(<int64_t>load64(at), <object>PyDateTime_TimeZone_UTC, 0)
    if not -DAY_US < offset_us < DAY_US:
        return None
    offset = PyDelta_FromDSU(0, <int>(offset_us // SECOND_US), <int>(offset_us % SECOND_US))
    return datetime_of(<int64_t>load64(at), PyTimeZone_FromOffset(offset), 0)


cdef object datetime_of(int64_t local_us, object zone, int fold):
    """Return the datetime of a local time, or None if its year is out of range."""
    if not (1 - EPOCH_ORDINAL) * DAY_US <= local_us < (ORDINAL_MAX + 1 - EPOCH_ORDINAL) * DAY_US:
        return None
    cdef int64_t total_us = local_us + EPOCH_ORDINAL * DAY_US  # positive, so that C divides as Python does
    cdef int64_t total_s = total_us // SECOND_US
    cdef int seconds = <int>(total_s % DAY_S)
    cdef int microsecond = <int>(total_us % SECOND_US)
    cdef Day day = day_of(<int>(total_s // DAY_S))
    return new_datetime(
        day.year, day.month, day.day, seconds // 3600, seconds // 60 % 60, seconds % 60, microsecond, zone, fold
    )


cdef object in_zone(object value, const char* payload, str key, int fold):
    """``with_zone`` for the value that was read from ``payload``."""
    cls = zone_class()
    if cls is None or not PyDateTime_CheckExact(value):
        return with_zone(value, key, fold)
    try:
        zone = cls(key)
    except Exception:
        return with_zone(value, key, fold)  # which decides whether that is an error
    return datetime_of(<int64_t>load64(payload), zone, fold)


cdef object read_date(uint32_t ordinal):
    if not 1 <= ordinal <= ORDINAL_MAX:
        return None
    cdef Day day = day_of(ordinal)
    return PyDate_FromDate(day.year, day.month, day.day)


cdef object read_timedelta(int32_t days, uint32_t seconds, uint32_t microseconds):
    cdef bint is_normal = -DELTA_DAYS_MAX <= days <= DELTA_DAYS_MAX and seconds < DAY_S and microseconds < SECOND_US
    return PyDelta_FromDSU(days, seconds, microseconds) if is_normal else None


cdef bint is_plain_decimal(const char* at, const char* end) noexcept:
    """Whether this text has no exponent, and is exactly what ``str`` writes for its Decimal."""
    cdef const char* point
    if at < end and at[0] == c"-":
        at += 1
    point = skip_digits(at, end)
    if point == at or (at[0] == c"0" and point - at > 1):
        return False
    if point == end:
        return True
    if end - at >= 8 and equal_bytes(at, b"0.000000", 8):  # so small a number may be written with an exponent
        return False
    return point[0] == c"." and point + 1 < end and skip_digits(point + 1, end) == end


cdef inline const char* skip_digits(const char* at, const char* end) noexcept:
    while at < end and c"0" <= at[0] <= c"9":
        at += 1
    return at
