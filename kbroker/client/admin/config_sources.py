"""The sources of a config's value, as DescribeConfigs numbers them."""

from __future__ import annotations

OF_THE_TOPIC, OF_THE_BROKER, OF_ALL_BROKERS, DEFAULT = 1, 2, 3, 5
OF_THE_GROUP = 8
SOURCES = {
    1: "topic",
    2: "broker",
    3: "all brokers",
    4: "start",  # a static config, from the broker's file or command line
    5: "default",
    6: "broker logger",
    7: "client metrics",
    8: "group",
}
