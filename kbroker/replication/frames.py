"""The frames between a follower and a leader. Their layouts are fixed for speed, as each commit needs four frames.

A follower gives each fetch of a partition a number, which identifies the fetch until it ends. A follower's frame is a
REQUEST, followed by its FORGET, FETCH and PROGRESS entries. A leader's frame is a RESPONSE_HEADER, followed by its
INVITATION entries and then its PART entries. Each PART is followed by its record batches.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

VERSION: Final = 1

SIZE: Final = Struct(">i")

# The header of a follower's frame: version, broker epoch, the number of responses with records that it acknowledges,
# the throttled bytes allowed in the next response, a ping flag, and the counts of FORGET, FETCH and PROGRESS entries.
REQUEST: Final = Struct(">hqii?iii")
# Cancels the fetch with this number.
FORGET: Final = Struct(">q")
# Begins a fetch: its number, topic id, partition, leader epoch, log end, last record's epoch, flushed end, log start.
FETCH: Final = Struct(">q16siiqiqq")
# Reports a fetch's progress: its number, flushed end, saved log start, and whether consumers read from the replica.
PROGRESS: Final = Struct(">qqq?")

# The header of a leader's frame: version, and the counts of INVITATION and PART entries.
RESPONSE_HEADER: Final = Struct(">hii")
# Asks the follower to start fetching a partition that has records: topic id, partition, leader epoch.
INVITATION: Final = Struct(">16sii")
# The response to one fetch: its number, kind, epoch, offset, high watermark, log start, and payload size in bytes.
PART: Final = Struct(">qbiqqqi")

# The sizes and methods below are used for every batch. They are module constants so that compiled code need not look them
# up on the Struct each time.
PART_BYTES: Final[int] = PART.size
PROGRESS_BYTES: Final[int] = PROGRESS.size
pack_part: Final = PART.pack
unpack_part: Final = PART.unpack_from
pack_progress: Final = PROGRESS.pack
unpack_progress: Final = PROGRESS.unpack_from

# The following constants are the kinds of a PART entry. DIVERGED, RESTART and PRODUCERS end the fetch.

# Zero or more batches below `offset`, all of leader epoch `epoch` unless that is -1.
RECORDS: Final = 0
# Like RECORDS, but counted against follower.replication.throttled.rate.
THROTTLED_RECORDS: Final = 1
# The follower must truncate, because `epoch` ends at `offset` on the leader.
DIVERGED: Final = 2
# The follower must drop its log and start over at `offset`.
RESTART: Final = 3
# The payload is the producer state below `offset`. This is sent only in response to WANTS_PRODUCERS.
PRODUCERS: Final = 4

# The fetch number that marks a PROGRESS or PART as a lag query or report.
# - PROGRESS: the flag asks for a slowdown. The flushed end is the follower's disk speed in bytes/s, and the log start
#   is 1 if its lag is stuck.
# - PART: `offset` is the follower's lag in bytes. The high watermark is 1 while producers are slowed for that follower.
LAG: Final = -1

# A FETCH sends this as its last epoch, instead of -1, if an empty tiered log needs the leader's producer state.
WANTS_PRODUCERS: Final = -2

# The most responses with records that the leader sends without an acknowledgement. With two, the next response travels
# while the follower processes the first. Records that are appended meanwhile are combined into one response.
RESPONSES_IN_FLIGHT_MAX: Final = 2
# The most entries of one kind in a frame, which limits how long one frame blocks the event loop. For example, a
# follower takes about 10 ms to create the folders of 200 new partitions.
ENTRIES_MAX: Final = 200


def frame_of(pieces: list[bytes]) -> bytes:
    """Join `pieces` into one frame with a size prefix."""
    body = b"".join(pieces)
    return SIZE.pack(len(body)) + body
