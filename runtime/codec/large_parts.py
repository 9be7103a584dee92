"""Recognises packed data that consists of a few large parts, such as the bytes of a file or of an array.

msgpack can check data only after it has copied all of it. For such data, reading the few headers is much quicker.
"""

BYTES_PER_HEADER = 8 << 10
"""One header is read for each so many bytes. Reading it takes less time than copying them."""

HEADERS_LEAST, HEADERS_MAX = 8, 200
"""Shorter data is not worth a try. The maximum is far below the depth that msgpack can decode."""

_FIXMAP, _FIXARRAY, _FIXSTR, _NIL, _NEGATIVE_FIXINT = 0x80, 0x90, 0xA0, 0xC0, 0xE0

_FIXED_SIZES = {
    **{0xC0: 0, 0xC2: 0, 0xC3: 0},  # None, False and True
    **{0xCA: 4, 0xCB: 8},  # floats
    **{0xCC: 1, 0xCD: 2, 0xCE: 4, 0xCF: 8, 0xD0: 1, 0xD1: 2, 0xD2: 4, 0xD3: 8},  # integers
    **{0xD4: 2, 0xD5: 3, 0xD6: 5, 0xD7: 9, 0xD8: 17},  # extensions, with their code
}
"""By marker, the bytes that follow it."""

_BLOCKS = {
    **{0xC4: (1, 0), 0xC5: (2, 0), 0xC6: (4, 0)},  # bytes
    **{0xC7: (1, 1), 0xC8: (2, 1), 0xC9: (4, 1)},  # extensions
    **{0xD9: (1, 0), 0xDA: (2, 0), 0xDB: (4, 0)},  # texts
}
"""By marker, the sizes of the length and of the code that follow it."""


def is_few_large_parts(data: bytes) -> bool:
    """Return True only if `data` is exactly one value, and not deep. False says nothing about the data."""
    headers = min(len(data) // BYTES_PER_HEADER, HEADERS_MAX)
    if headers < HEADERS_LEAST:
        return False
    offset = 0
    missing = 1  # values that are announced, and not yet read
    while 0 < missing <= headers and offset < len(data):
        marker = data[offset]
        offset += 1
        missing -= 1
        headers -= 1
        if marker < _FIXMAP or marker >= _NEGATIVE_FIXINT:
            pass
        elif marker < _FIXARRAY:
            missing += 2 * (marker - _FIXMAP)
        elif marker < _FIXSTR:
            missing += marker - _FIXARRAY
        elif marker < _NIL:
            offset += marker - _FIXSTR
        elif marker in _FIXED_SIZES:
            offset += _FIXED_SIZES[marker]
        elif marker in _BLOCKS:
            length_size, code_size = _BLOCKS[marker]
            offset += length_size + code_size + int.from_bytes(data[offset : offset + length_size])
        else:
            return False  # a list or dict of more than 15 entries
    return missing == 0 and offset == len(data)
