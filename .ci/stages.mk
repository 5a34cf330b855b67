# The test commands as lists of stages, and the stages that only they use. The Makefile includes this file.
#
# In a list, `a,b+c` runs `a` and then `b`, while `c` runs beside them (tools/stages.py).

# The unit tests that `make integration` runs on the build too: the tenth that drives compiled modules hardest.
TENTH := tests/testing/faults/test_requests.py tests/testing/faults/test_events.py \
	tests/node/test_slow_logs.py tests/node/test_cold_reads.py tests/net tests/replication tests/coordination tests/transactions tests/server/test_large_requests.py
# The tenth of the compat scenarios that `make integration-clients` runs on three brokers too: those that meet several brokers.
CLUSTER_TENTH := $(patsubst %,tests/compat/test_%.py,admin_clients admin_tools restart authentication)
# The part of the simulation that `make test` runs: the model, and each rule of replication on real brokers.
SIM_RULES := tests/sim/spec tests/sim/rules
# It also runs the quick cases of these, which guard the last copy of tiered records.
SIM_GUARDS := $(patsubst %,tests/sim/test_%.py,offloading_evidence prefix_changes tiering_losses sealing_anew last_copies)
STAGES := $(BIN)/python -m tools.stages
# Lanes of tools/stages.py. The image's compiler needs a core for ten minutes, and beside tests with many brokers it gets a
# third of one, so the builds are a stage of their own. The simulation fills the idle time of tests that depend on the real
# clock. The lanes of a stage end with the same targets, so that they end together.
AFTER_BUILDS := chart-rendered,more-seeds
AFTER_FAULTS := slow-released,python-clients
WITH_CLIENTS := browser,compiled-cluster-tenth,compiled-tenth
WITH_FAULTS := compiled-faults,compiled-power-cuts
# The folders whose slow tests are a stage each.
SLOW_FOLDERS := storage released cli mirror admin console
SLOW_LANE := slow-cli,slow-mirror,slow-admin,slow-console
SLOW := slow-storage,slow-released,$(SLOW_LANE),slow-others,python-clients
# The Python of Debian 13, which docker/Dockerfile builds on.
IMAGE_PYTHON := 3.13
# The last of the classifiers in pyproject.toml.
NEWEST_PYTHON := 3.15
# conda-forge built this one with an old C library, as uv's Pythons are: it lacks names such as F_OFD_SETLK.
OLD_LIBC_PYTHON := 3.12.3
LAST := $(SLOW_LANE),browser,compiled-tenth

.PHONY: test slow integration integration-clients integration-faults integration-containers everything

test: $(DEV_STAMP)  ## style, types, the quick tests of every package, the simulated rules, a stock client: needs only Python and make
	@SHORT=yes $(STAGES) style quick-unit+types,aimed-rules,aimed-guards

slow: $(DEV_STAMP)  ## the unit tests that `make test` leaves out, and the scenarios of the Python clients: needs only Python and make
	@SHORT=yes $(STAGES) --keep-going $(SLOW)

integration: $(DEV_STAMP)  ## `make slow`, the compiled build with all clients and faults, the image, Kubernetes (CONTRIBUTING.md lists what it needs)
	@SHORT=yes $(STAGES) --keep-going \
		drivers,compiled,slow-storage,$(AFTER_BUILDS)+image,$(AFTER_BUILDS) \
		compiled-compat,$(WITH_FAULTS),$(AFTER_FAULTS)+aimed-others,$(AFTER_FAULTS) \
		chart-installed,$(LAST)+containers,slow-others,$(LAST)+part-$(NEWEST_PYTHON),oldest,readme-old-libc,$(LAST)

# The three parts of `make integration`, without conda's Pythons. Each builds what it needs, so that it can run on a machine
# of its own. With that time to spare, the first also repeats tests on three brokers and with macOS imitated.
integration-clients: $(DEV_STAMP)
	@SHORT=yes $(STAGES) --keep-going compiled+drivers compiled-compat+aimed-others $(WITH_CLIENTS) oldest+macos

integration-faults: $(DEV_STAMP)
	@SHORT=yes $(STAGES) --keep-going compiled+jars+more-seeds $(WITH_FAULTS) $(SLOW)

integration-containers: $(DEV_STAMP)
	@SHORT=yes $(STAGES) --keep-going image+jars+kubernetes-programs kubernetes+containers

everything: $(DEV_STAMP)  ## all tests on all set-ups, Apache Kafka too: before a release (hours)
	@$(STAGES) --keep-going style+types docs jars unit unit-image-python test-3.12 test-3.14 test-3.15 oldest readme readme-old-libc macos test-macos aimed many-seeds spec fuzz recipes-and-chaos faults failover \
		many-power-cuts compat compiled-unit build-3.14 build-3.15 compiled-faults compiled-compat compiled-cluster compat-kafka browser browser-kafka \
		image containers kubernetes dist

# Further stages of test, integration and everything. Each runs alone too.
compiled-%:
	@$(MAKE) ON=compiled $*

jars: $(RUN_STAMP)
	$(BIN)/python -m tools.kafka install

# The programs that embed the stock clients. Else the first test of each builds it, while other tests wait for a broker.
drivers: jars $(DEV_STAMP)
	$(BIN)/python -m tools.class_archive
	$(BIN)/python -m tests.compat.registry

test-macos:
	@tests/macos/run $(MAKE) test

quick-unit:
	@$(MAKE) unit SHORT=yes MARKED="not slow"

slow-unit: $(SLOW_FOLDERS:%=slow-%) slow-others

# The largest folders go where a lane has time. The first runs beside the builds: beside the brokers of the fault
# tests, its crash points get too little CPU for their time limit.
$(SLOW_FOLDERS:%=slow-%):
	@$(MAKE) unit SHORT=yes MARKED=slow UNIT_TESTS="tests/$(@:slow-%=%) --slow-files" UNIT_SPREAD="$(SPREAD)"

slow-others:
	@$(MAKE) unit SHORT=yes MARKED=slow UNIT_TESTS="$(UNIT_TESTS) $(SLOW_FOLDERS:%=--ignore=tests/%) --slow-files"

python-clients:
	@$(MAKE) compat COMPAT_TESTS="tests/compat --python-clients"

aimed-rules:
	@$(MAKE) aimed SIM_TESTS="$(SIM_RULES)" SPREAD=

aimed-guards:
	@$(MAKE) aimed SHORT=yes MARKED="not slow" SIM_TESTS="$(SIM_GUARDS)" SPREAD=

# For the time in which the compat scenarios wait for their clients.
aimed-others:
	@$(MAKE) aimed SIM_TESTS="tests/sim $(addprefix --ignore=,$(SIM_RULES) $(SIM_GUARDS))"
	@$(MAKE) aimed SHORT=yes MARKED=slow SIM_TESTS="$(SIM_GUARDS)" SPREAD=

more-seeds:
	@$(MAKE) seeds SEEDS=12 SEED_OPTIONS="--seconds 4"
	@$(MAKE) seeds SEEDS=8 SEED_OPTIONS=--tiering
	@$(MAKE) seeds SEEDS=8 SEED_OPTIONS=--mistakes

many-power-cuts:
	@KBROKER_TIERED_POWER_CUTS=30 $(MAKE) power-cuts CUTS=100

many-seeds:
	@$(MAKE) seeds SEEDS=2000
	@$(MAKE) seeds SEEDS=500 SEED_OPTIONS=--backup
	@$(MAKE) seeds SEEDS=500 SEED_OPTIONS=--tiering
	@$(MAKE) seeds SEEDS=500 SEED_OPTIONS=--mistakes
	@$(MAKE) seeds SEEDS=1000 SEED_OPTIONS=--histories
	@$(MAKE) seeds SEEDS=100 SEED_OPTIONS=--overload
	@$(MAKE) seeds SEEDS=150 SEED_OPTIONS=--retention

# These mostly wait for clients, so more of them run than there are cores.
recipes-and-chaos: $(DEV_STAMP)
	KBROKER_RECIPE_ROUNDS=30 KBROKER_CHAOS_SEEDS=100 \
		$(PYTEST) $(patsubst %,tests/testing/faults/test_%.py,recipes chaos transactions) -n 4 $(PYTEST_ARGS)

spec: $(DEV_STAMP)
	$(BIN)/python -m tests.sim.spec

tenth:
	@$(MAKE) unit UNIT_TESTS="$(TENTH)" UNIT_SPREAD="$(SPREAD)"

cluster:
	@$(MAKE) compat PEER=cluster

cluster-tenth:
	@$(MAKE) compat PEER=cluster COMPAT_TESTS="$(CLUSTER_TENTH)" SIDE_BY_SIDE="-n 2 --dist loadfile"

compat-kafka: jars
	@$(MAKE) compat PEER=kafka SIDE_BY_SIDE=

browser-kafka: jars
	@$(MAKE) browser PEER=kafka

kubernetes-programs: $(DEV_STAMP)
	$(if $(KBROKER_KUBERNETES_CONTEXT),,$(BIN)/python -m tests.kubernetes.local --programs)

# The two parts of `make kubernetes`. The tests on the cluster are the longest lane, so the others run beside them.
chart-installed:
	@$(MAKE) kubernetes SHORT=yes MARKED=needs_kubernetes

chart-rendered: kubernetes-programs
	$(PYTEST) tests/kubernetes -m 'not long and not needs_kubernetes' -rfEs $(PYTEST_ARGS)

# `$(call WITH_PYTHON,3.14) TARGET` makes a target with that Python of conda-forge, in an environment and a build of its own.
WITH_PYTHON = programs=$$($(BIN)/python -m tools.conda python=$(1)) && \
	$(MAKE) VENV=.cache/venv-$(1) PYTHON="$$programs/python" BUILD_SUFFIX=-$(1)

readme-old-libc: $(DEV_STAMP)
	programs=$$($(BIN)/python -m tools.conda python=$(OLD_LIBC_PYTHON)) && \
		KBROKER_README_PYTHON="$$programs/python" $(PYTEST) tests/readme -m 'not long' $(PYTEST_ARGS)

unit-image-python: $(RUN_STAMP)
	$(call WITH_PYTHON,$(IMAGE_PYTHON)) unit

# README's test command without a C compiler. The tests of a client that has no wheel for this Python are skipped.
test-3.%: $(RUN_STAMP)
	export CC=false; $(call WITH_PYTHON,3.$*) test UNIT_SPREAD="$(SPREAD)" PYTEST_ARGS="$(filter-out --require-clients,$(PYTEST_ARGS))"

# Its installation and a part of its tests: sockets, the codecs, the fixtures, the command line and a stock client.
part-3.%: $(RUN_STAMP)
	export CC=false; $(call WITH_PYTHON,3.$*) quick-unit UNIT_SPREAD="$(SPREAD)" PYTEST_ARGS="$(filter-out --require-clients,$(PYTEST_ARGS))" \
		UNIT_TESTS="tests/net tests/protocol tests/testing/test_broker.py tests/cli/test_main.py tests/test_stock_client.py"

build-3.%: $(RUN_STAMP)
	$(call WITH_PYTHON,3.$*) unit python-clients ON=compiled
