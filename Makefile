# kbroker. `make` lists what there is; `make run` and `make test` need nothing prepared.
#
# The environment lives in .venv. Targets depend on stamps inside it, never on the folder: a `python3 -m venv` that
# failed leaves half a folder behind.

SHELL := /bin/sh
VENV := .venv
BIN := $(VENV)/bin
RUN_STAMP := $(VENV)/.installed-run
DEV_STAMP := $(VENV)/.installed-dev
BROWSER_STAMP := $(VENV)/.installed-browser
DOCS_STAMP := $(VENV)/.installed-docs

# The system's Python first: it is built with profile-guided optimisation, many others are not (25 % slower).
PYTHON ?= $(shell for python in /usr/bin/python3 python3 python3.15 python3.14 python3.13 python3.12 python3.11; do \
	command -v $$python >/dev/null && $$python -c 'import sys; sys.exit(sys.version_info < (3, 11))' \
	&& echo $$python && break; done)

# ARGS goes to `kbroker start` and to `make compat`/`make bench`; PYTEST_ARGS to every pytest run.
ARGS ?=
PYTEST_ARGS ?=
# PEER=cluster runs the compat scenarios against three kbrokers, PEER=kafka against Apache Kafka.
PEER ?= kbroker
# Random runs of `make sim`.
SEEDS ?= 200
# Cuts of `make power-cuts`.
CUTS ?= 8

# ON=compiled runs the broker, unit, faults and compat on the build of `make compiled`, not on the sources.
ON ?= source

# SHORT=yes leaves repetitions to `make everything`: the tests with the marker `long`, two thirds of a property's examples,
# and the types for macOS. `make test` and `make integration` set it.
SHORT ?= no
COMPILED := .cache/compiled$(BUILD_SUFFIX)
OPTIMIZATION := 2
ifeq ($(SHORT),yes)
SELECTED := -m 'not long$(if $(MARKED), and $(MARKED))' --hypothesis-profile=short
# The same generated C, built in less than half the time. The image, and so Kubernetes, has the optimised build.
COMPILED := .cache/compiled-short$(BUILD_SUFFIX)
OPTIMIZATION := 0
# Helm, kubectl, Docker and the Go clients collect their garbage less often.
export GOGC ?= 400
endif

# Without bytecode, each of the hundreds of processes that the tests start would compile its modules anew.
unexport PYTHONDONTWRITEBYTECODE
# Maven only copies jars here, and ends before the optimizing compiler has paid off.
export MAVEN_OPTS ?= -XX:TieredStopAtLevel=1 -XX:+UseSerialGC

# Exact versions of every dependency; /dev/null takes the newest.
CONSTRAINTS ?= constraints.txt

COMPILED_STAMP := $(COMPILED)/.made
CAN_COMPILE = $(shell command -v cc >/dev/null && $(BIN)/python -c 'import os, sysconfig; \
	print(os.path.exists(sysconfig.get_path("include") + "/Python.h") or "")' 2>/dev/null)
ifeq ($(ON),compiled)
BUILT := $(COMPILED_STAMP)
ON_BUILD := env PYTHONPATH=$(CURDIR)/$(COMPILED)/lib
KBROKER := $(ON_BUILD) $(BIN)/python -P -m kbroker
PYTEST := $(ON_BUILD) KBROKER_TESTS_ON=compiled $(BIN)/python -P -m pytest -o "pythonpath=$(COMPILED)/lib ."
else
KBROKER := $(BIN)/kbroker
PYTEST := $(BIN)/python -m pytest
endif
# The tests that depend most on the system.
MACOS_TESTS := tests/macos tests/readme tests/net tests/peers/test_links.py tests/server/test_listeners.py tests/cli/test_ends.py \
	$(patsubst %,tests/testing/test_%.py,broker apart cluster) $(patsubst %,tests/storage/test_%.py,disk write_back)
COMPAT_TESTS ?= tests/compat
SIM_TESTS ?= tests/sim
UNIT_TESTS ?= tests --ignore=tests/sim --ignore=tests/compat --ignore=tests/faults --ignore=tests/image --ignore=tests/kubernetes \
	--ignore=tests/browser --ignore=tests/readme
# One process per core; PYTEST_ARGS="-n 0" runs all in one.
SPREAD := -n auto --dist worksteal
# Many unit tests wait for a broker, so one more process fills the idle time.
UNIT_SPREAD := -n $(shell expr $$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN) + 1) --dist worksteal
# Scenarios with real processes mostly wait, so more of them run than there are cores. The tests of a file share brokers.
SIDE_BY_SIDE := -n 4 --dist loadfile

# Stages print one after the other, also under `make -j`.
.NOTPARALLEL:

.PHONY: help venv run readme style format types unit sim fuzz fuzz-patterns mutants compiled faults failover power-cuts compat \
	browser screenshot macos oldest docs image containers kubernetes gke dist bench clean

help:  ## this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-12s %s\n", $$1, $$2 }' .ci/stages.mk Makefile
	@echo '  ARGS="--port 9093" is passed to the broker, PYTEST_ARGS="-k fetch" to pytest, PYTHON=... picks the Python'

venv: $(RUN_STAMP)  ## install what the broker needs into .venv, unless it is there

# A port that is taken is told with what to type here in place of kbroker's own --port.
run: $(RUN_STAMP) $(BUILT)  ## install what the broker needs and start it on 127.0.0.1:9092 (ARGS="--data-dir DIR ...")
	@exec env KBROKER_PORT_OPTION='make run ARGS="--port 9093"' $(KBROKER) start $(ARGS)

# `make test`, `make slow`, `make integration` and `make everything`, and their stages.
include .ci/stages.mk

style: $(DEV_STAMP)  ## ruff (lint and layout) and the direction of imports
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/lint-imports --no-cache

format: $(DEV_STAMP)  ## lay the code out as `make style` wants it
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

types: $(DEV_STAMP)  ## mypy --strict, for this system and (unless SHORT=yes) for macOS
	$(BIN)/mypy
	$(if $(SELECTED),,$(BIN)/mypy --platform darwin)

unit: $(DEV_STAMP) $(BUILT)  ## the tests that need nothing but Python (ON=compiled: of that build)
	$(PYTEST) $(UNIT_TESTS) $(SELECTED) $(UNIT_SPREAD) $(PYTEST_ARGS)

sim: aimed seeds  ## simulated clusters under aimed and random faults (SEEDS=200; tests/sim/README.md)

# Always on the sources: tests plant defects by patching, which compiled modules do not allow.
aimed seeds: export PYTHONHASHSEED = 0
aimed: $(DEV_STAMP)
	$(BIN)/python -m pytest $(SIM_TESTS) $(SELECTED) $(SPREAD) $(PYTEST_ARGS)

# Their clock is virtual, so these runs can take the CPU time that other stages leave.
seeds: $(DEV_STAMP)
	nice -n 19 $(BIN)/python -m tests.sim --seeds $(SEEDS) $(SEED_OPTIONS)

fuzz: $(DEV_STAMP)  ## mutated input for all that runs before authentication, patterns beside RE2, compressed batches, decoders of records, schemas, the files of apply, and kcat's lines (ROUNDS=200000; SEED=N repeats a run)
	KBROKER_FUZZ_SEED=$(or $(SEED),$(shell date +%s)) KBROKER_FUZZ_ROUNDS=$(or $(ROUNDS),200000) \
		KBROKER_FUZZ_EXAMPLES=$$(($(or $(ROUNDS),200000) / 10)) \
		$(PYTEST) tests/security/test_fuzz.py tests/peers/test_hello.py tests/peers/test_calls.py tests/groups/test_patterns.py \
		tests/client/test_decoding.py tests/console/test_shown_is_found.py tests/cli/records/test_json_lines.py \
		tests/security/test_acl_hosts.py tests/cli/test_moving_fuzz.py tests/provisioning/test_fuzz.py \
		tests/protocol/test_lz4_blocks.py tests/protocol/test_usual_frames.py tests/protocol/test_record_readers.py \
		tests/schemas/test_avro_data.py tests/schemas/test_protobuf_data.py \
		tests/schemas/test_fuzz.py tests/schemas/test_json_schema_reads.py tests/schemas/test_protobuf_reads.py \
		--timeout 0 --show-capture=no $(PYTEST_ARGS)

fuzz-patterns: $(DEV_STAMP)  ## search every regular expression for input that takes more than linear time (TEXTS=1000 for each; SEED=N repeats a run)
	$(BIN)/python -m tools.patterns --seed $(or $(SEED),$(shell date +%s)) --rounds $(or $(TEXTS),1000)

MUTATED ?= kbroker/storage/log_writer.py kbroker/storage/flushing kbroker/storage/journal kbroker/replication/partition.py \
	kbroker/replication/append_waiters.py kbroker/replication/producer_checks.py
MUTANT_TESTS ?= tests/storage tests/replication tests/transactions tests/node/test_slow_logs.py tests/server/test_produce_pass.py
mutants: $(DEV_STAMP)  ## the statements of MUTATED that can be deleted or inverted while MUTANT_TESTS pass (ARGS="--count 150 --seconds 5")
	$(BIN)/python -m tools.mutants $(MUTATED) $(ARGS) -- $(MUTANT_TESTS) -m 'not long' --hypothesis-profile=short $(PYTEST_ARGS)

compiled: $(COMPILED_STAMP)  ## the path of a Produce, a Fetch and a commit as extensions, as in a wheel (needs a C compiler)

faults: $(DEV_STAMP) $(BUILT)  ## processes killed, stopped, without space on the disk (KBROKER_FAULT_KILLS=100)
	$(PYTEST) tests/faults -m 'not long' -rfEs $(SIDE_BY_SIDE) $(PYTEST_ARGS)

failover: $(DEV_STAMP) $(BUILT)  ## the long faults of a cluster: 50 kills, pauses, partitions, a full disk, an upgrade (some need root)
	$(PYTEST) tests/faults -m long -rs $(PYTEST_ARGS)

power-cuts: $(DEV_STAMP) $(BUILT)  ## brokers on ext4 and xfs lose their power after kills, stops and restores (CUTS=8; needs root)
	KBROKER_POWER_CUTS=$(CUTS) $(PYTEST) tests/faults/power_cuts/cuts.py -rfEs -n 4 --dist worksteal $(PYTEST_ARGS)

compat: $(DEV_STAMP) $(BUILT)  ## stock clients against the broker; one that is not installed is a visible skip (PEER=kafka)
	KBROKER_COMPAT_PEER=$(PEER) $(PYTEST) $(COMPAT_TESTS) $(SELECTED) -rfEs $(SIDE_BY_SIDE) $(PYTEST_ARGS)

browser: $(BROWSER_STAMP) $(if $(SELECTED),,$(DOCS_STAMP))  ## the console's pages and the manual's search in headless Chromium (PEER=kafka)
	KBROKER_COMPAT_PEER=$(PEER) $(PYTEST) tests/browser $(SELECTED) -rfEs -n 2 --dist loadfile $(PYTEST_ARGS)

screenshot: $(BROWSER_STAMP)  ## docs/console.png anew (ARGS="--all DIR": every page, in light, dark and narrow)
	$(BIN)/python -m tests.browser.screenshots $(ARGS)

oldest: $(DEV_STAMP)  ## the lower bounds of pyproject.toml in an environment of their own, and the wheel beside an old FastAPI
	$(BIN)/python -m tools.oldest $(SELECTED) $(PYTEST_ARGS)

readme: $(DEV_STAMP)  ## README, the tutorial and the page of the fixtures, pasted into zsh in a copy of the clone
	$(PYTEST) tests/readme $(PYTEST_ARGS)

macos: $(DEV_STAMP)  ## `make readme` and the tests of fixtures, sockets and files, with macOS imitated (tests/macos/run)
	tests/macos/run $(PYTEST) $(MACOS_TESTS) $(SELECTED) $(PYTEST_ARGS)

docs: $(DOCS_STAMP)  ## the manual as a site in .cache/manual/site; a broken link fails (ARGS=--serve: show it on 127.0.0.1:8000)
	$(BIN)/python -m tools.manual $(ARGS)

image: $(RUN_STAMP)  ## the container images kbroker:test and kbroker:test-full (needs Docker; ARGS=--source: not compiled)
	$(BIN)/python -m tools.image build $(ARGS)

containers: $(DEV_STAMP)  ## what `make image` built, under docker run, compose and testcontainers (ports 8081 and 9088 to 9094 must be free)
	$(PYTEST) tests/image $(SELECTED) -rfEs $(PYTEST_ARGS)

kubernetes: $(DEV_STAMP)  ## the Helm chart on a real Kubernetes (tests/kubernetes/README.md)
	$(if $(KBROKER_KUBERNETES_CONTEXT),,$(BIN)/python -m tests.kubernetes.local)
	$(PYTEST) tests/kubernetes $(SELECTED) $(if $(SELECTED),--maxfail=2) -rfEs $(PYTEST_ARGS)

gke:  ## deploy to Google Kubernetes Engine, after showing the commands and their cost (ARGS=--help; helm/gke/README.md)
	@test -n "$(PYTHON)" || { echo 'this needs Python 3.11 or newer; install one and say: make PYTHON=/path/to/python3' >&2; exit 1; }
	@exec $(PYTHON) -m tools.gke $(ARGS)

dist: $(DEV_STAMP)  ## sdist, wheels and the chart's package in dist/, each tried outside the clone
	$(BIN)/python -m tools.dist $(ARGS)

bench: $(COMPILED_STAMP)  ## kbroker, compiled, and Apache Kafka in turn, as ratios (needs Java and Go; ARGS=--source: not compiled)
	$(BIN)/python -m bench $(ARGS)

clean:  ## remove the environment, caches and build results
	@chmod -R u+w .cache 2>/dev/null || true
	rm -rf $(VENV) .cache .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis dist build
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

$(VENV)/.made:
	@echo 'installing into $(VENV): half a minute, this time alone'
	@test -n "$(PYTHON)" || { echo 'kbroker needs Python 3.11 or newer; install one and say: make PYTHON=/path/to/python3' >&2; exit 1; }
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || { echo 'kbroker needs Python 3.11 or newer; $(PYTHON) is older' >&2; exit 1; }
	@$(PYTHON) -c 'import ensurepip, venv' 2>/dev/null || { \
		if [ "$$(id -u)" = 0 ] && command -v apt-get >/dev/null; then \
			echo 'installing python3-venv'; \
			{ apt-get install -qq -y python3-venv || { apt-get update -qq && apt-get install -qq -y python3-venv; }; } >/dev/null; \
		else \
			echo 'Python cannot make virtual environments here; run: sudo apt-get install -y python3-venv' >&2; exit 1; \
		fi; }
	@# a half-made or foreign environment is made anew, a working one is kept
	@$(BIN)/python -m pip --version >/dev/null 2>&1 || { echo '$(PYTHON) -m venv $(VENV)'; $(PYTHON) -m venv --clear $(VENV); }
	@# Debian's pip is older than dependency groups
	$(BIN)/python -m pip install --quiet --no-compile --upgrade pip
	@touch $@

$(RUN_STAMP): $(VENV)/.made pyproject.toml constraints.txt
	$(BIN)/python -m pip install --quiet --constraint $(CONSTRAINTS) --editable .
	@touch $@

# Tests import a small part of these packages, and Python writes the bytecode of that part.
$(DEV_STAMP): $(RUN_STAMP)
	$(BIN)/python -m pip install --quiet --constraint $(CONSTRAINTS) --no-compile --group dev
	@touch $@

$(BROWSER_STAMP): $(DEV_STAMP)
	$(BIN)/python -m pip install --quiet --constraint $(CONSTRAINTS) --no-compile --group browser
	@touch $@

$(DOCS_STAMP): $(RUN_STAMP)
	$(BIN)/python -m pip install --quiet --constraint $(CONSTRAINTS) --no-compile --group docs
	@touch $@

$(COMPILED_STAMP): $(DEV_STAMP) packaging/compile.py packaging/compiled-modules.txt $(shell find kbroker -name '*.py')
	@[ -n "$(CAN_COMPILE)" ] || { echo 'the build needs a C compiler and Python headers: apt-get install gcc python3-dev' >&2; exit 1; }
	rm -rf $(COMPILED)
	HATCH_BUILD_HOOK_ENABLE_CUSTOM=true KBROKER_COMPILE_CACHE=$(CURDIR)/.cache/compiling-$(OPTIMIZATION)$(BUILD_SUFFIX) \
		KBROKER_COMPILE_OPTIMIZATION=$(OPTIMIZATION) $(BIN)/python -m hatchling build -t wheel -d $(COMPILED)/wheel
	$(BIN)/python -m pip install --quiet --no-deps --target $(COMPILED)/lib $(COMPILED)/wheel/*.whl
	@touch $@
