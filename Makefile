# `make` lists the targets. `make run` and `make test` install what they need.
#
# This file has five sections: settings, everyday targets, the schedule of CI, the parts of `make everything`, and installation.
# tests/README.md explains which tests belong to which suite.

# --- Settings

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

# ARGS goes to `kbroker start` or to the tool that a target runs. PYTEST_ARGS goes to every pytest run.
ARGS ?=
PYTEST_ARGS ?=
# PEER=cluster runs the compat scenarios against three kbrokers, PEER=kafka against Apache Kafka.
PEER ?= kbroker
# Random runs of `make sim`.
SEEDS ?= 200
# Duration of `make soak`.
MINUTES ?= 30
# Cuts of `make power-cuts`.
CUTS ?= 8

# ON=compiled runs the broker, unit, faults and compat on the build of `make compiled`, not on the sources.
ON ?= source

# SHORT=yes selects the sizes of CI: no tests with the marker `long`, a third of each property's examples, fewer kills,
# and no type check for macOS. MARKED restricts the tests further.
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
ON_BUILD := env PYTHONPATH="$(CURDIR)/$(COMPILED)/lib"
KBROKER := $(ON_BUILD) $(BIN)/python -P -m kbroker
PYTEST := $(ON_BUILD) KBROKER_TESTS_ON=compiled $(BIN)/python -P -m pytest -o "pythonpath=$(COMPILED)/lib ."
else
KBROKER := $(BIN)/kbroker
PYTEST := $(BIN)/python -m pytest
endif
# The tests that depend most on the system.
MACOS_TESTS := tests/macos tests/readme tests/net tests/peers/test_links.py tests/server/test_listeners.py tests/cli/test_ends.py tests/cli/serving/test_predecessor.py \
	$(patsubst %,tests/testing/test_%.py,broker apart cluster) $(patsubst %,tests/storage/test_%.py,disk write_back)
# The unit tests that use the compiled modules most. CI runs them on both builds.
HOT_PATH_TESTS := tests/net tests/replication tests/coordination tests/transactions \
	$(patsubst %,tests/protocol/test_%.py,record_fields validation) $(patsubst %,tests/server/test_%.py,large_requests decompression_queue fetch_decoder) \
	$(patsubst %,tests/testing/faults/test_%.py,requests events) $(patsubst %,tests/node/test_%.py,slow_logs cold_reads) \
	tests/cli/records tests/client/producing/test_producer.py tests/client/test_decoding.py tests/cli/test_produce_and_consume.py
COMPAT_TESTS ?= tests/compat
SIM_TESTS ?= tests/sim
UNIT_TESTS ?= tests $(addprefix --ignore=tests/,sim compat faults image kubernetes browser readme)

# Each worker collects all tests, which takes seconds and about 300 MB, so there are at most eight. PYTEST_ARGS="-n 0" starts none.
SPREAD := -n auto --maxprocesses 8 --dist worksteal
# Many unit tests wait for a broker, so one more worker fills the idle time.
UNIT_SPREAD := -n $(shell expr $$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN) + 1) --maxprocesses 8 --dist worksteal
# Scenarios with real processes mostly wait, so more of them run than there are cores. The tests of a file share brokers.
SIDE_BY_SIDE := -n 4 --dist loadfile

# `$(call WITH_PYTHON,3.14) TARGET` makes a target with that Python of conda-forge, in a separate environment and build.
# The tests of a client that has no wheel for that Python are skipped.
WITH_PYTHON = programs=$$($(BIN)/python -m tools.conda python=$(1)) && $(MAKE) -k VENV=.cache/venv-$(1) \
	PYTHON="$$programs/python" BUILD_SUFFIX=-$(1) PYTEST_ARGS="$(filter-out --require-clients,$(PYTEST_ARGS))"

MAKEFLAGS += --no-print-directory
.DEFAULT_GOAL := help
# Suites must not compete for the CPU, so `make -j` has an effect only on the two parallel steps of `make integration`.
ifeq ($(filter host-builds real-clock,$(MAKECMDGOALS)),)
.NOTPARALLEL:
endif

.PHONY: help run test slow venv style format types unit sim soak fuzz fuzz-patterns mutants compiled faults failover power-cuts compat \
	browser screenshot oldest readme macos docs image containers kubernetes gke dist bench clean integration everything

# --- Everyday targets

# If the port is in use, the error suggests this command instead of kbroker's own --port.
run: $(RUN_STAMP) $(BUILT)  ## start a broker on 127.0.0.1:9092 (ARGS="--data-dir DIR ...")
	@[ ! -x $(BIN)/kbroker ] || $(BIN)/python -P -c 'import kbroker' 2>/dev/null || { \
		echo 'The environment in $(VENV) no longer works, probably because the clone or Python was moved. Run `make clean`, and then `make run` again.' >&2; exit 1; }
	@exec env KBROKER_PORT_OPTION='make run ARGS="--port 9093"' $(KBROKER) start $(ARGS)

test: $(DEV_STAMP)  ## run the quick unit tests, the quick simulations and a stock client (needs only Python and make)
	@$(MAKE) -k unit aimed SHORT=yes MARKED="not slow"

slow: $(DEV_STAMP)  ## run the slow unit tests and the scenarios of the Python clients (needs only Python and make)
	@$(MAKE) -k slow-unit compat SHORT=yes COMPAT_TESTS="tests/compat --python-clients"

help:  ## print this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-13s %s\n", $$1, $$2 }' Makefile
	@echo '  ARGS="--port 9093" is passed to the broker, and PYTEST_ARGS="-k fetch" to pytest. PYTHON=... selects the Python.'

venv: $(RUN_STAMP)  ## install kbroker and its dependencies into .venv

style: $(DEV_STAMP)  ## check lint, formatting and the direction of imports
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/lint-imports --no-cache

format: $(DEV_STAMP)  ## format the code as `make style` requires
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

types: $(DEV_STAMP)  ## run mypy --strict for this system and, unless SHORT=yes, for macOS
	$(BIN)/mypy
	$(if $(SELECTED),,$(BIN)/mypy --platform darwin)

unit: $(DEV_STAMP) $(BUILT)  ## run all unit tests (ON=compiled tests the compiled build)
	$(PYTEST) $(UNIT_TESTS) $(SELECTED) $(UNIT_SPREAD) $(PYTEST_ARGS)

sim: aimed seeds  ## run simulated clusters under scripted and random faults (SEEDS=200; see tests/sim/README.md)

# Always on the sources: tests plant defects by patching, which compiled modules do not allow.
aimed seeds: export PYTHONHASHSEED = 0
aimed: $(DEV_STAMP)
	$(BIN)/python -m pytest $(SIM_TESTS) $(SELECTED) $(SPREAD) $(PYTEST_ARGS)

# Their clock is virtual, so these runs can take the CPU time that other suites leave.
seeds: $(DEV_STAMP)
	nice -n 19 $(BIN)/python -m tests.sim --seeds $(SEEDS) $(SEED_OPTIONS)

soak: $(DEV_STAMP)  ## run simulations and fuzzers with new seeds, and print how to repeat each failure (MINUTES=30)
	$(BIN)/python -m tools.soak --minutes $(MINUTES)

fuzz: $(DEV_STAMP)  ## feed mutated input to the parsers (ROUNDS=200000; SEED=N repeats a run)
	KBROKER_FUZZ_SEED=$(or $(SEED),$(shell date +%s)) KBROKER_FUZZ_ROUNDS=$(or $(ROUNDS),200000) \
		KBROKER_FUZZ_EXAMPLES=$$(($(or $(ROUNDS),200000) / 10)) \
		$(PYTEST) tests/security/test_fuzz.py tests/peers/test_hello.py tests/peers/test_calls.py tests/groups/test_patterns.py \
		tests/client/test_decoding.py tests/console/test_shown_is_found.py tests/cli/records/test_json_lines.py \
		tests/security/test_acl_hosts.py tests/cli/test_moving_fuzz.py tests/provisioning/test_fuzz.py \
		tests/protocol/test_lz4_blocks.py tests/protocol/test_usual_frames.py tests/protocol/test_record_readers.py tests/protocol/test_record_fields.py \
		tests/server/test_fetch_decoder.py tests/schemas/test_avro_data.py tests/schemas/test_protobuf_data.py \
		tests/schemas/test_fuzz.py tests/schemas/test_json_schema_reads.py tests/schemas/test_protobuf_reads.py \
		--timeout 0 --show-capture=no $(PYTEST_ARGS)

fuzz-patterns: $(DEV_STAMP)  ## search every regular expression for input that takes more than linear time (TEXTS=1000 for each; SEED=N repeats a run)
	$(BIN)/python -m tools.patterns --seed $(or $(SEED),$(shell date +%s)) --rounds $(or $(TEXTS),1000)

# The omitted folders need other programs, or take minutes for each test.
MUTANT_TESTS ?= $(filter-out $(addprefix tests/,compat faults image kubernetes browser readme),$(wildcard tests/*))
mutants: export PYTHONHASHSEED = 0
mutants: $(DEV_STAMP)  ## list the small edits to changed lines that no test notices (SINCE=main; MUTATED=PATH; ARGS=--help)
	@$(BIN)/python -m tools.mutants $(MUTATED) $(if $(SINCE),--since '$(SINCE)') --tests $(MUTANT_TESTS) $(ARGS) \
		-- -m 'not long and not needs_kafka' --hypothesis-profile=short $(PYTEST_ARGS)

compiled: $(COMPILED_STAMP)  ## compile the Produce, Fetch and commit paths, as in a wheel (needs a C compiler)

faults: $(DEV_STAMP) $(BUILT)  ## kill and pause real brokers, and fill their disks (KBROKER_FAULT_KILLS=100)
	$(PYTEST) tests/faults -m 'not long' -rfEs $(SIDE_BY_SIDE) $(PYTEST_ARGS)

failover: $(DEV_STAMP) $(BUILT)  ## run the long fault tests: 50 kills, pauses, partitions, full disks and upgrades (some need root)
	$(PYTEST) tests/faults -m long -rs $(PYTEST_ARGS)

power-cuts: $(DEV_STAMP) $(BUILT)  ## cut the power of brokers on ext4 and xfs (CUTS=8; needs root)
	KBROKER_POWER_CUTS=$(CUTS) $(PYTEST) tests/faults/power_cuts/cuts.py -rfEs -n 4 --dist worksteal $(PYTEST_ARGS)

compat: $(DEV_STAMP) $(BUILT)  ## run stock clients against the broker, skipping those that are not installed (PEER=kafka)
	KBROKER_COMPAT_PEER=$(PEER) $(PYTEST) $(COMPAT_TESTS) $(SELECTED) -rfEs $(SIDE_BY_SIDE) $(PYTEST_ARGS)

browser: $(BROWSER_STAMP) $(if $(SELECTED),,$(DOCS_STAMP))  ## test the console and the manual's search in headless Chromium (PEER=kafka)
	KBROKER_COMPAT_PEER=$(PEER) $(PYTEST) tests/browser $(SELECTED) -rfEs -n 2 --dist loadfile $(PYTEST_ARGS)

screenshot: $(BROWSER_STAMP)  ## regenerate the manual's screenshots (ARGS="--all DIR" saves every page in light, dark and narrow form)
	$(BIN)/python -m tests.browser.screenshots $(ARGS)

oldest: $(DEV_STAMP)  ## test the oldest supported version of each dependency
	$(BIN)/python -m tools.oldest $(SELECTED) $(SPREAD) $(PYTEST_ARGS)

readme: $(DEV_STAMP)  ## run the commands of README, the tutorial and the fixtures page in a copy of the clone
	$(PYTEST) tests/readme $(PYTEST_ARGS)

macos: $(DEV_STAMP)  ## run `make readme` and the tests of fixtures, sockets and files on a simulated macOS
	tests/macos/run $(PYTEST) $(MACOS_TESTS) $(SELECTED) $(PYTEST_ARGS)

docs: $(DOCS_STAMP)  ## build the manual in .cache/manual/site and check its links (ARGS=--serve serves it on 127.0.0.1:8000)
	$(BIN)/python -m tools.manual $(ARGS)

image: $(RUN_STAMP)  ## build the images kbroker:test and kbroker:test-full (needs Docker; ARGS=--source skips compilation)
	$(BIN)/python -m tools.image build $(ARGS)

containers: $(DEV_STAMP)  ## test those images with docker run, Compose and Testcontainers (ports 8081 and 9088 to 9094 must be free)
	$(PYTEST) tests/image $(SELECTED) -rfEs $(PYTEST_ARGS)

kubernetes: $(DEV_STAMP)  ## test the Helm chart on a real Kubernetes cluster (see tests/kubernetes/README.md)
	$(if $(KBROKER_KUBERNETES_CONTEXT),,$(BIN)/python -m tests.kubernetes.local)
	$(PYTEST) tests/kubernetes $(SELECTED) -rfEs -n 2 --dist loadgroup $(PYTEST_ARGS)

gke:  ## deploy to Google Kubernetes Engine, after showing the commands and their cost (ARGS=--help; helm/gke/README.md)
	@test -n "$(PYTHON)" || { echo 'make gke needs Python 3.11 or newer. Install it, and then run `make PYTHON=/path/to/python3`' >&2; exit 1; }
	@exec $(PYTHON) -m tools.gke $(ARGS)

dist: $(DEV_STAMP)  ## build the sdist, the wheels and the chart in dist/, and test each outside the clone
	$(BIN)/python -m tools.dist $(ARGS)

bench: $(COMPILED_STAMP)  ## compare the compiled kbroker with Apache Kafka (needs Java and Go; ARGS=--source skips compilation)
	$(BIN)/python -m bench $(ARGS)

clean:  ## remove the environment, caches and build results
	@chmod -R u+w .cache 2>/dev/null || true
	rm -rf $(VENV) .cache .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis dist build
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

# --- The schedule of CI. .ci/run calls `make test` and then `make integration`.
#
# 1. The image is built next to the other builds and the static checks.
# 2. The suites that depend on the real clock run one after another. The simulation has a virtual clock, so it runs
#    next to them at low priority and uses their idle time.
#
# With -k, make continues after a failure and fails at the end. With -O, it does not mix the output of the two branches.

integration: $(DEV_STAMP)  ## run all of CI except `make test` (CONTRIBUTING.md lists what it needs)
	@$(MAKE) -k integration-builds integration-tests SHORT=yes

integration-builds:
	@$(MAKE) -k -j2 -O host-builds image

integration-tests:
	@$(MAKE) -k -j2 -O real-clock integration-sim

host-builds:
	@$(MAKE) -k -j1 style types docs $(BROWSER_STAMP) compiled drivers

real-clock:
	@$(MAKE) -k -j1 integration-python integration-compiled integration-containers

# Each of these four also runs by itself, as in the jobs of the hosted workflow. Run `make image` before the third.
integration-python:
	@$(MAKE) -k SHORT=yes jars slow-unit browser readme-old-libc oldest newest-python

integration-compiled:
	@$(MAKE) -k SHORT=yes ON=compiled UNIT_TESTS="$(HOT_PATH_TESTS)" jars unit compat faults power-cuts

integration-containers:
	@$(MAKE) -k SHORT=yes jars kubernetes containers

# At low priority, elapsed time says nothing about a hang, so these tests have no time limit.
integration-sim:
	@nice -n 19 $(MAKE) -k SHORT=yes MARKED=slow SPREAD="$(SPREAD) --timeout 0" aimed \
		SEEDS=8 seeds-tiering seeds-mistakes short-seeds

slow-unit:
	@$(MAKE) unit SHORT=yes MARKED=slow

short-seeds:
	@$(MAKE) seeds SEEDS=12 SEED_OPTIONS="--seconds 4"

# One kind of random runs, such as `make seeds-backup SEEDS=50`. tests/sim/README.md lists the kinds.
seeds-%:
	@$(MAKE) seeds SEED_OPTIONS=--$*

# conda-forge built this Python with an old C library, as uv's Pythons are. It does not have names such as F_OFD_SETLK.
readme-old-libc: $(DEV_STAMP)
	programs=$$($(BIN)/python -m tools.conda python=3.12.3) && \
		KBROKER_README_PYTHON="$$programs/python" $(PYTEST) tests/readme -m 'not long' $(PYTEST_ARGS)

# The installation without a C compiler, sockets, codecs, fixtures, the command line and a stock client.
newest-python: $(RUN_STAMP)
	export CC=false; $(call WITH_PYTHON,3.15) unit SHORT=yes MARKED="not slow" \
		UNIT_TESTS="tests/net tests/protocol tests/testing/test_broker.py tests/cli/test_main.py tests/test_stock_client.py"

# --- The parts of `make everything`. Each runs by itself, and tests/README.md says which change needs which part.

PARTS := unit compiled platforms 3.13 3.14 3.15 fuzz clients kafka faults failover containers kubernetes \
	sim seeds histories disks backup tiering mistakes trash

everything:  ## run all tests at full size, on every Python and against Apache Kafka (hours; one part: everything-unit)
	@$(MAKE) -k $(PARTS:%=everything-%)

everything-unit:
	@$(MAKE) -k style types docs jars unit

everything-compiled:
	@$(MAKE) -k ON=compiled jars unit faults

everything-platforms:
	@$(MAKE) -k test-3.12 oldest readme readme-old-libc macos test-macos dist

everything-3.%:
	@$(MAKE) -k jars test-3.$* build-3.$*

everything-fuzz:
	@$(MAKE) -k fuzz recipes-and-chaos

everything-clients:
	@$(MAKE) -k drivers compat compiled-compat compiled-cluster browser

everything-kafka:
	@$(MAKE) -k drivers compat browser PEER=kafka SIDE_BY_SIDE=

everything-faults:
	@KBROKER_TIERED_POWER_CUTS=30 $(MAKE) -k jars faults power-cuts CUTS=100

everything-failover: jars failover

everything-containers: jars image containers

everything-kubernetes: jars kubernetes

everything-sim:
	@$(MAKE) -k aimed spec

# Only a run of this size also checks that even the rarest faults occurred.
everything-seeds:
	@$(MAKE) seeds SEEDS=2000

# The same seeds in quarters.
everything-seeds-1 everything-seeds-2 everything-seeds-3 everything-seeds-4: everything-seeds-%:
	@$(MAKE) seeds SEEDS=500 SEED_OPTIONS="--first $$((($* - 1) * 500))"

everything-histories:
	@$(MAKE) seeds-histories SEEDS=1000

everything-disks:
	@$(MAKE) -k seeds-overload seeds-retention SEEDS=150

everything-backup everything-tiering everything-mistakes everything-trash:
	@$(MAKE) $(@:everything-%=seeds-%) SEEDS=500

compiled-%:
	@$(MAKE) ON=compiled $*

cluster:
	@$(MAKE) compat PEER=cluster

# README's test command with another Python, and without a C compiler.
test-3.%: $(RUN_STAMP)
	export CC=false; $(call WITH_PYTHON,3.$*) test

build-3.%: $(RUN_STAMP)
	$(call WITH_PYTHON,3.$*) ON=compiled unit compat COMPAT_TESTS="tests/compat --python-clients"

test-macos:
	@tests/macos/run $(MAKE) test

# These mostly wait for clients, so more of them run than there are cores.
recipes-and-chaos: $(DEV_STAMP)
	KBROKER_RECIPE_ROUNDS=30 KBROKER_CHAOS_SEEDS=100 \
		$(PYTEST) $(patsubst %,tests/testing/faults/test_%.py,recipes chaos transactions) -n 4 $(PYTEST_ARGS)

spec: $(DEV_STAMP)
	$(BIN)/python -m tests.sim.spec

# --- Installation
#
# Targets depend on stamps inside .venv, never on the folder, because a failed `python3 -m venv` leaves half a folder behind.

jars: $(RUN_STAMP)
	$(BIN)/python -m tools.kafka install

# The programs that embed the stock clients. Otherwise the first test of each builds it, while other tests wait for a broker.
drivers: jars $(DEV_STAMP)
	$(BIN)/python -m tools.class_archive
	$(BIN)/python -m tests.compat.registry

$(VENV)/.made:
	@echo 'installing into $(VENV) (first run only, about 30 seconds)'
	@test -n "$(PYTHON)" || { echo 'kbroker needs Python 3.11 or newer. Install it, and then run `make PYTHON=/path/to/python3`' >&2; exit 1; }
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || { echo 'kbroker needs Python 3.11 or newer, but $(PYTHON) is older' >&2; exit 1; }
	@$(PYTHON) -c 'import ensurepip, venv' 2>/dev/null || { \
		if [ "$$(id -u)" = 0 ] && command -v apt-get >/dev/null; then \
			echo 'installing python3-venv'; \
			{ apt-get install -qq -y python3-venv || { apt-get update -qq && apt-get install -qq -y python3-venv; }; } >/dev/null; \
		else \
			echo 'Python cannot create virtual environments here. Run `sudo apt-get install -y python3-venv`' >&2; exit 1; \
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
	@[ -n "$(CAN_COMPILE)" ] || { echo 'the build needs a C compiler and Python headers. Install them with `apt-get install gcc python3-dev`' >&2; exit 1; }
	rm -rf $(COMPILED)
	HATCH_BUILD_HOOK_ENABLE_CUSTOM=true KBROKER_COMPILE_CACHE="$(CURDIR)/.cache/compiling-$(OPTIMIZATION)$(BUILD_SUFFIX)" \
		KBROKER_COMPILE_OPTIMIZATION=$(OPTIMIZATION) $(BIN)/python -m hatchling build -t wheel -d $(COMPILED)/wheel
	$(BIN)/python -m pip install --quiet --no-deps --target $(COMPILED)/lib $(COMPILED)/wheel/*.whl
	@touch $@
