"""For each rule: what goes wrong without it, and a schedule that shows it. Replica 0 leads at first; all three are members.

A step's first argument is a replica, or for `deliver` and `drop` the index of a message under way.
"""


def copies(id: int) -> str:
    """Return the steps by which a follower fetches, flushes and reports that."""
    return f"exchange {id}; flush {id}; exchange {id}"


def leads(id: int) -> str:
    return f"elect {id}; learn 0; learn 1; learn 2"


def loses_disk(id: int) -> str:
    return f"kill {id}; wipe {id}; restart {id}"


def loses_cache(id: int) -> str:
    return f"power_cut {id} 0; restart {id}"


ON_0_AND_1 = f"produce 0; flush 0; {copies(1)}"
ON_ALL = f"{ON_0_AND_1}; {copies(2)}"
ONLY_0_KNOWS_THE_COMMIT = f"produce 0; {copies(1)}; {copies(2)}; flush 0"
WITHOUT_2 = "fence 2; learn 0"
RESPONSE_WAITS_ON_A_DEPOSED_LEADER = (
    "write 0; exchange 2; write 0; fetch 2; deliver 0; elect 1; learn 1; write 1; write 1"
)


def diverges_in_a_gap(between_writes: str = "", after_copy: str = "") -> str:
    """Return steps after which 0 has a record of its own at offset 1, where 2 has copied a gap from 1 and leads."""
    return (
        f"{ON_ALL}; write 0; flush 0; elect 1; fence 0; learn 1; learn 2; write 1; {between_writes} write 1; flush 1;"
        f"{copies(2)}; compact 1 1; {loses_disk(2)}; learn 1; {copies(2)}; propose 1 1 2; deliver 0; {after_copy}"
        f"{leads(2)}; exchange 1; exchange 0"
    )


LOST = "the leader lacks a committed record"
MINORITY = "an acknowledged record is not on a majority of the disks"
NOT_COMMITTED = "an acknowledged record is not committed"
TWO_RECORDS = "two records have the same epoch and offset"
TWO_VALUES = "two values are readable at one offset"
SEQUENCE = "a sequence number is lost, doubled or reordered"
STUCK = "a majority with its disks makes no progress"

SCHEDULES = {
    "1a": (MINORITY, "produce 0; flush 0; exchange 1; exchange 1; exchange 2; exchange 2"),
    "1b": (LOST, f"produce 0; {copies(1)}; {copies(2)}; {loses_cache(0)}; {leads(0)}"),
    "2": (LOST, f"{ON_0_AND_1}; {leads(2)}"),
    "3": (LOST, f"{WITHOUT_2}; exchange 2; propose 0 0 1 2; deliver 0; {ON_0_AND_1}; {leads(2)}"),
    "4a": (STUCK, "fence 1; fence 2; recover_with 1 2"),
    "4b": (MINORITY, f"fence 2; {loses_disk(1)}; learn 0; produce 0; flush 0"),
    "5a": (
        LOST,
        f"{WITHOUT_2}; {ON_0_AND_1}; exchange 2; propose 0 0 1 2; deliver 0; {loses_cache(2)}; {leads(2)}",
    ),
    "5b": (
        LOST,
        f"{WITHOUT_2}; produce 0; {copies(1)}; flush 0; {leads(1)}; exchange 2; propose 1 0 1 2; deliver 0;"
        f"{loses_cache(2)}; {leads(2)}",
    ),
    "6": (LOST, f"propose 0 0 1 2; {WITHOUT_2}; {ON_0_AND_1}; deliver 0; {leads(2)}"),
    "7a": (LOST, f"{ON_ALL}; {loses_disk(2)}; {leads(2)}"),
    "7b": (LOST, f"{WITHOUT_2}; {ON_ALL}; propose 0 0 1 2; {loses_disk(2)}; deliver 0; {leads(2)}"),
    "8": (LOST, f"{WITHOUT_2}; {ON_0_AND_1}; {leads(2)}"),
    "9": (TWO_RECORDS, f"write 0; exchange 1; {loses_cache(0)}; write 0"),
    "10": (TWO_RECORDS, f"write 0; exchange 1; {loses_cache(0)}; write 0"),
    "11": (
        LOST,
        f"write 0; flush 0; exchange 2; flush 2; fetch 2; {leads(1)}; exchange 2; {leads(0)}; {copies(1)};"
        f"deliver 0; {leads(2)}",
    ),
    "12": (LOST, f"write 0; flush 0; {leads(1)}; produce 1; flush 1; {copies(2)}; exchange 0; {leads(0)}"),
    "13": (LOST, f"{ONLY_0_KNOWS_THE_COMMIT}; {leads(1)}; {leads(2)}"),
    "14": (
        LOST,
        f"write 0; {leads(1)}; fetch 0; deliver 0; exchange 0; produce 1; {copies(0)}; {copies(2)}; flush 1;"
        f"deliver 0; {leads(0)}",
    ),
    "15a": (
        SEQUENCE,
        f"produce 0; produce 0 1; flush 0; {leads(1)}; exchange 0; write 1; exchange 0; power_cut 0 1; restart 0;"
        "recover_with 0 2",
    ),
    "15b": (
        LOST,
        f"write 0; begin_flush 0; {leads(1)}; exchange 0; produce 1; exchange 0; end_flush 0; exchange 0; flush 1;"
        f"{copies(2)}; {loses_cache(0)}; {leads(0)}",
    ),
    "16": (
        "a replica truncates below its high watermark",
        f"{ON_ALL}; power_cut 0 1; restart 0; {leads(0)}; exchange 2",
    ),
    "17": (
        MINORITY,
        "produce 0; flush 0; exchange 1; exchange 2; kill 1; kill 2; restart 1; restart 2; exchange 1; exchange 2",
    ),
    "18": (NOT_COMMITTED, f"produce 0; {leads(1)}; write 1; flush 1; {copies(2)}; exchange 0; {copies(0)}"),
    "19a": (SEQUENCE, f"produce 0; kill 0; restart 0; {leads(0)}; {ON_ALL}"),
    "19b": (NOT_COMMITTED, "produce 0; produce 0"),
    "20": (
        "the latest offset went back",
        f"{ONLY_0_KNOWS_THE_COMMIT}; list_latest 0; {leads(1)}; list_latest 1",
    ),
    "21": (STUCK, "propose 0 0 1; drop 0; recover_with 0 1"),
    "22": (
        TWO_VALUES,
        f"{RESPONSE_WAITS_ON_A_DEPOSED_LEADER}; learn 0; exchange 0; exchange 0; deliver 0; recover_with 1 2",
    ),
    "23": ("lemma: a watermark is beyond the flushed end", f"{WITHOUT_2}; {ON_0_AND_1}; exchange 2"),
    "24": (
        "the latest offset went back",
        f"end_session 0; elect 1; fence 0; learn 1; learn 2; produce 1; flush 1; {copies(2)}; list_latest 1;"
        "list_latest_without_epoch 0",
    ),
    "25a": (LOST, f"{ON_ALL}; kill 1; shorten 1 0; recover 1; {leads(1)}"),
    "25b": (
        LOST,
        f"kill 2; recover 2; learn 0; learn 1; {ON_0_AND_1}; kill 1; shorten 1 0; recover 1; {leads(1)}",
    ),
    "25c": (LOST, f"{ON_ALL}; kill 1; kill 2; shorten 1 0; recover 1; recover 2; {leads(1)}"),
    "26a": (LOST, f"{ON_ALL}; find_damage 1; {leads(1)}"),
    "26b": (LOST, f"{ON_ALL}; find_damage 2; repair 2; learn 0; propose 0 0 1 2; deliver 0; {leads(2)}"),
    "30a": (TWO_VALUES, diverges_in_a_gap()),
    "30b": (TWO_VALUES, diverges_in_a_gap(between_writes="elect 1; learn 1; learn 2;")),
    "30c": (TWO_VALUES, diverges_in_a_gap(after_copy="power_cut 2 3; restart 2;")),
}
