"""Decides whether a result is one that the file had during the call. It allows what ext4 does, and nothing more.

On ext4, a read is not atomic: each byte can come from another version, and so can the length. A write extends the file
page by page, and a truncation can stop a read between two pages, so any page boundary between two sizes is an end too.
"""

import enum
import mmap
from collections.abc import Iterable
from dataclasses import dataclass

from history import Piece, Window

ONE_IF_ZERO = b"\1" + bytes(255)


class Kind(enum.Enum):
    ZEROS = "zeros"
    # This includes an end between two sizes that the file had.
    EARLY_END = "early end"
    STALE_BYTES = "stale bytes"
    TOO_LARGE = "too large"
    ERROR = "error"


@dataclass
class Wrong:
    kind: Kind
    what: str


def judge_size(window: Window, size: int) -> Wrong | None:
    if any(size in sizes for sizes in window.sizes):
        return None
    if size % mmap.PAGESIZE == 0 and window.least < size < window.most:
        return None
    return Wrong(Kind.TOO_LARGE if size > window.most else Kind.EARLY_END, f"the end at {size}")


def judge_read(window: Window, offset: int, length: int, data: bytes) -> Wrong | None:
    end = offset + len(data)
    if not data:
        return None if offset >= window.least else Wrong(Kind.EARLY_END, "no bytes")
    wrong = judge_bytes(offset, data, window.pieces(offset, end))
    if wrong and wrong.kind is Kind.ZEROS:
        return wrong
    if end > window.most or len(data) < length:
        return judge_size(window, end) or wrong
    return wrong


def judge_mapped(window: Window, offset: int, length: int, data: bytes) -> Wrong | None:
    """Beyond the end of the file, a mapping shows zeros or faults."""
    end, least = offset + len(data), window.least
    pieces = list(window.pieces(offset, end))
    if (beyond := max(offset, least)) < end:
        pieces.append((beyond, bytes(end - beyond)))
    if wrong := judge_bytes(offset, data, pieces):
        return wrong
    return Wrong(Kind.EARLY_END, f"a fault at {end}") if len(data) < length and end < least else None


def judge_bytes(offset: int, data: bytes, pieces: Iterable[Piece]) -> Wrong | None:
    tried = []
    for start, piece in pieces:
        if piece == data:
            return None
        tried.append((start - offset, piece))
    # Large integers compare all bytes at once. This one has a 1 in each byte that some version had.
    matches = 0
    for at, piece in tried:
        difference = int.from_bytes(piece, "little") ^ int.from_bytes(data[at : at + len(piece)], "little")
        matches |= int.from_bytes(difference.to_bytes(len(piece), "little").translate(ONE_IF_ZERO), "little") << 8 * at
    if matches.bit_count() == len(data):
        return None
    wrong = [at for at, matched in enumerate(matches.to_bytes(len(data), "little")) if not matched]
    zeros = [at for at in wrong if not data[at]]
    kind, places = (Kind.ZEROS, zeros) if zeros else (Kind.STALE_BYTES, wrong)
    where = f"{offset + places[0]}..{offset + places[-1]}"
    return Wrong(kind, f"{len(data)} bytes with {len(places)} {kind.value} in {where}")
