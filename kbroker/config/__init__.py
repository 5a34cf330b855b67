"""Configuration: Kafka's names, types, bounds and defaults, and the values of one broker and its topics.

Importing this package does not load the table of Kafka options that have no effect in kbroker. The only other kbroker
modules that it may import are `bootstrap`, `errors`, `model`, `sizes`, `spelling` and `times`.
"""

from kbroker.config.alter import ConfigOp
from kbroker.config.options import BadValue, ConfigSource, ConfigType, Option, ResourceType
from kbroker.config.settings import Settings
from kbroker.config.topics import TopicConfig

__all__ = [
    "BadValue",
    "ConfigOp",
    "ConfigSource",
    "ConfigType",
    "Option",
    "ResourceType",
    "Settings",
    "TopicConfig",
]
