"""kbroker: a log broker that existing Kafka clients use unchanged."""

__version__ = "0.26.0"


def is_compiled() -> bool:
    """Return whether the Produce and Fetch hot path is compiled in this installation, as in a platform-specific wheel."""
    from importlib.util import find_spec

    spec = find_spec("kbroker.turn")
    return spec is not None and not str(spec.origin).endswith((".py", ".pyc"))
