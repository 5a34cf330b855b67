"""The hash by which Kafka assigns a group or a transactional id to a partition of an internal topic."""

from __future__ import annotations


def java_hash(key: str) -> int:
    """Return the absolute value of Java's String.hashCode, which is computed over UTF-16 units.

    Return 0 for Integer.MIN_VALUE, which has no absolute value in Java.
    """
    value = 0
    if key.isascii():
        for unit in key.encode():
            value = (31 * value + unit) & 0xFFFFFFFF
    else:
        data = key.encode("utf-16-be", "surrogatepass")
        for at in range(0, len(data), 2):
            value = (31 * value + (data[at] << 8 | data[at + 1])) & 0xFFFFFFFF
    if value < 1 << 31:
        return value
    return (1 << 32) - value if value > 1 << 31 else 0
