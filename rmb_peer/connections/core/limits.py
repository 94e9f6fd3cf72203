"""The limits and timers of connections."""

PART_BYTES_MIN = 20 * 1024
PART_BYTES_MAX = 250_000
"""Range of the size of a download's parts. Links let others overtake all of them, and none is a large envelope."""

SMALL_BYTES = 4096
"""Bytes that a connection may have in flight outside its peer's window, so that keystrokes wait for no download."""

SMALL_PARTS_MIN = 16
SMALL_PARTS_FIRST = 256
SMALL_PARTS_MAX = 4096
"""Range of the number of parts of up to `SMALL_BYTES` in flight to one peer, since relays also limit messages.

For a connection that has none in flight, the limit is at least `SMALL_PARTS_FIRST`.
"""

PATH_KEPT_S = 60.0
PATHS_KEPT_MAX = 1024
"""For how long after its last connection the estimate of a peer's path is used again, and for how many peers."""

PATH_BYTES_MIN = 128 * 1024
PATH_BYTES_MAX = 12 * 2**20
"""Range of the bytes that a program has in flight to one peer."""

PEER_BYTES = 16 * 2**20
TOTAL_BYTES = 32 * 2**20
"""Limits on a program's unacknowledged bytes, and likewise on its unread ones: for one peer, and for all."""

WITH_RESERVE = 1.75
WITH_LAST_RESERVE = 2.25
"""Multiples of those limits up to which readers still get more than the least window: all, and those that read on."""

SPILL_S = 0.5
SPILL_FROM_BYTES = 9 * 2**20
"""A part that has waited so long for its reader moves to disk, if the program has so many unread bytes in memory.

That is more than one reader can hold.
"""

DISK_PEER_BYTES = 3 * 2**29
DISK_TOTAL_BYTES = 2 * 2**30
DISK_FREE_BYTES = 2**30
"""Limits on a program's bytes on disk, for one peer and for all, and the space that it leaves free there."""

BLOCK_BYTES = 32 * 1024
PIECE_BYTES = 32 * 1024 - 16
"""The unit of space on disk, and the bytes that fit into it once they are encrypted."""

OVERRUN = 3
"""Multiple of those limits at which a connection with more than its first window unread is reset."""

WINDOW_BYTES_MIN = 16 * 1024
WINDOW_BYTES_FIRST = 64 * 1024
IDLE_S = 2.0
"""A reader's least window, and the one that a writer assumes at the start and after a pause of `IDLE_S`."""

UNSENT_BYTES = 64 * 1024
"""Unsent bytes that the kernel accepts for a client or server. Its default of megabytes hides the reader's pace."""

BUFFERED_BYTES = UNSENT_BYTES + 144 * 1024
"""About what the sockets to a client accept even if it reads nothing. These first bytes earn no window."""

LATE_S = 0.1
BACKLOG_S = 0.5
"""Seconds of waiting for its reader after which a part is late, and seconds of late parts before a window shrinks."""

START_BYTES = 256 * 1024
"""What a new reader gets beyond `BUFFERED_BYTES`, while there is room for it."""

GROWTH_FIRST = 7
"""The bytes of window that a consumed byte earns until its reader first falls behind. After that, it earns one."""

ACK_DELAY_S = 0.02
ACK_BYTES = 2 * 2**20
"""An acknowledgement waits so long for data that it can accompany, unless it covers so many bytes."""

READ_REPORT_S = 0.25
"""Seconds after an acknowledgement from which any read causes another, so that a slow reader does not look stalled."""

REORDER_S = 2.0
"""Seconds without progress after which a missing part counts as lost. A small envelope may overtake a large one."""

KEEPALIVE_S = 30.0
"""Seconds between the acknowledgements of an idle connection."""

SILENCE_S = 120
"""Seconds without a frame after which a connection is reset."""

CONNECTIONS_DEFAULT = 4096
"""Default limit on the open connections of a program."""
