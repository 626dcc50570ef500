# Tallyring: everything runs from one virtual environment, .venv, made on first use.
# Needs python3 (3.11 or newer, with venv), make, and a package index.
#
#   make try [ARGS="--keep FOLDER"]   run two regions with a simulated game
#   make puzzle [ARGS="--port 8001"]  play the example game on two regions
#   make demo [ARGS="--all --keep"]   partition and heal three regions, then verify every score
#   make manual [ARGS="--port 8101"]  serve the manual as a site with search, on this machine
#   make test                         install dependencies, and run the quick tier of tests
#   make check                        lint, then run the quick unit tests and call every action once
#   make test-changed [BASE=HEAD~3]   run all tests of the folders that the changes since main, or BASE, touch
#   make test-slow                    run the slow tier: rings of processes, browsers and the simulator
#   make test-all                     lint, and run both tiers
#   make test-date [DATE="2028-02-29 12:00:00"]   run date-sensitive tests on boundary dates, or on DATE (needs faketime)
#   make test-shards                  run the ring tests with four shards
#   make durations [FROM=../clone]    refresh tests/durations.txt from the last .ci/run, and check the budgets
#   make soak [MINUTES=10 ARGS="--seed 1000"]   run the simulator for MINUTES, then tests with random inputs, delays and date
#   make simulate ARGS="--seed 7"     run the protocol in virtual time with faults; ARGS=--help lists the options
#   make chaos [ARGS="--seconds 30"]  inject faults into a local ring, then verify every total
#   make bench [ARGS=...]             run the benchmarks
#   make lint                         run ruff, import-linter and mypy
#   make format                       apply ruff's fixes and formatting
#   make docs                         regenerate the references and the OpenAPI document
#   make kubernetes                   regenerate deploy/kubernetes from the Helm chart (needs helm)
#   make typescript                   rebuild the TypeScript client (needs npm)
#   make pictures                     regenerate the console screenshots (needs chromium)
#   make clean                        remove caches and build products (distclean: .venv too)

PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
RUN := $(VENV)/.installed-to-run
MANUAL := $(VENV)/.installed-manual
STAMP := $(VENV)/.installed
COMPILED := $(VENV)/.compiled
COMPILED_QUICK := $(VENV)/.compiled-quick
ARGS ?=
MINUTES ?= 10
BASE ?= main
FROM ?= .

# Tests share nothing but the processor (own folders, own ports), so they run in four processes: some always wait.
# A module stays in one process, which starts its ring once; tests/conftest.py orders the modules.
# PYTEST_WORKERS=0 runs them in this one, for a debugger; PYTEST_ARGS selects tests; .ci/run sets PYTEST_OPTIONS.
PYTEST_WORKERS ?= 4
PYTEST_ARGS ?=
PYTEST = $(BIN)/python -m pytest -n $(PYTEST_WORKERS) --dist loadfile --no-loadscope-reorder --durations=20 $(PYTEST_OPTIONS) $(PYTEST_ARGS)

# What depends on the date or the hour: windows, grace, ends of bans and keys, beside Redis' own clock.
# TESTS=tests runs everything.
TESTS ?= $(addprefix tests/integration/api/test_api_,$(addsuffix .py,actors bans counting live reads results windows)) \
	$(addprefix tests/integration/,commands/test_commands.py commands/test_member_commands.py \
	ranks/test_projection_windows.py)

# Older releases of pip ignore this; newer ones pin the build back end with it.
export PIP_BUILD_CONSTRAINT := constraints.txt
export PIP_DISABLE_PIP_VERSION_CHECK := 1
# Tests start hundreds of processes: without bytecode on disk each would compile the project again.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help try puzzle demo manual check test test-changed test-slow test-all test-date test-shards durations simulate chaos bench soak lint format docs kubernetes typescript pictures clean distclean

help:
	@sed -n 's/^#   //p' Makefile

try: $(RUN)
	@$(BIN)/tallyring try $(ARGS)

puzzle: $(RUN)
	@$(BIN)/python -m pip install --quiet flask -c constraints.txt
	@$(BIN)/python examples/puzzle/run.py $(ARGS)

demo: $(RUN)
	$(BIN)/tallyring demo $(ARGS)

manual: $(MANUAL)
	@$(BIN)/python -m manual $(ARGS)

# These tests rarely wait, so one process per core is enough.
check: PYTEST_WORKERS = auto --maxprocesses 4
check: lint
	$(PYTEST) -m "not slow" tests/integration/api/test_actions.py tests/unit

test: $(COMPILED_QUICK)
	$(PYTEST) -m "not slow"

test-changed: $(COMPILED)
	@folders=$$($(BIN)/python -m tests.changed '$(BASE)') && echo "Testing $$folders" && $(PYTEST) $$folders

test-slow: $(COMPILED)
	$(PYTEST) -m slow

test-all: lint $(COMPILED)
	$(PYTEST)

# faketime (apt install faketime) shifts the clock of every process, also of Redis. Without its "monotonic fix"
# threads that wait for Python's lock spin. TZ sets the time zone.
ON_DATE = FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_FORCE_MONOTONIC_FIX=0 PYTHONPATH=$(CURDIR)/tests/other_date faketime

# A new year within ISO week 53, during the previous day's grace period; and a leap day.
BOUNDARY_DATES = '2027-01-01 00:00:05 UTC' '2028-02-29 12:00:05 UTC'
RANDOM_DATE = import random, time; print(time.strftime("%F %T", time.gmtime(time.time() + random.randrange(10**8))))

test-date: $(STAMP)
	@for date in $(if $(DATE),'$(DATE)',$(BOUNDARY_DATES)); do \
	  echo "make test-date DATE='$$date'"; \
	  $(ON_DATE) "$$date" $(PYTEST) $(TESTS) || exit; \
	done

# Rings of three regions with four processes each: two of them at a time are enough.
SHARDED = $(addprefix tests/integration/scoring/test_,$(addsuffix .py,bans_ring boards_ring idempotency_ring \
	likes means_ring results_ring ties_ring)) tests/integration/finals/test_finals_ring.py

test-shards: PYTEST_WORKERS = 2
test-shards: $(STAMP)
	TALLYRING_RING_SHARDS=4 $(PYTEST) $(SHARDED)

durations: $(RUN)
	@$(BIN)/python -m tests.durations '$(FROM)'

simulate: $(STAMP)
	@$(BIN)/python -m tests.simulator $(ARGS)

chaos: $(STAMP)
	@$(BIN)/python -m tests.chaos $(ARGS)

bench: $(STAMP)
	@$(BIN)/python -m bench $(ARGS)

# These folders run most of their agents in the test's process, where delays can be injected.
IN_PROCESS = $(addprefix tests/integration/,api gossip ranks store workers)
RANDOM_DELAYS = --delay-seed=$$($(BIN)/python -c 'import random; print(random.randrange(10**6))')

soak: $(STAMP)
	$(BIN)/python -m tests.simulator --soak $(MINUTES) $(ARGS)
	$(BIN)/python -m tests.property.product.run --minutes $(MINUTES)
	$(PYTEST) -m hypothesis --hypothesis-profile=random tests/property tests/unit
	$(PYTEST) -m virtual_time $(RANDOM_DELAYS)
	$(PYTEST) -m "not virtual_time" $(RANDOM_DELAYS) $(IN_PROCESS)
	@if command -v faketime >/dev/null; then $(MAKE) test-date DATE="$$($(BIN)/python -c '$(RANDOM_DATE)')"; \
	else echo "skipped the random date: faketime is not installed" >&2; fi

lint: $(STAMP)
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/lint-imports --no-cache --no-logo
	$(BIN)/mypy

format: $(STAMP)
	$(BIN)/ruff check --fix --exit-zero --quiet .
	$(BIN)/ruff format .

docs: $(STAMP)
	$(BIN)/python -m tests.unit.references

kubernetes: $(STAMP)
	$(BIN)/python -m tests.integration.kubernetes.manifests

typescript: $(STAMP)
	$(BIN)/python -m tests.unit.client_types
pictures: $(STAMP)
	$(BIN)/python -m tests.integration.fixtures.console_pictures

# An environment that works is kept, whoever made it; pip then only adds what is missing.
# The stamps are written last, so an installation that was interrupted is done again.
# The first is for what users run; the others add the manual's generator, and the tools for development.
$(RUN): pyproject.toml client/pyproject.toml constraints.txt
	@echo "Installing Tallyring into $(VENV), which takes a minute the first time ..."
	@test -x $(BIN)/python && $(BIN)/python -c '' || { \
	  command -v $(PYTHON) >/dev/null || { \
	    echo "error: $(PYTHON) is not on the PATH; install Python 3.11 or newer, or: make PYTHON=/path/to/python3" >&2; exit 1; }; \
	  $(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || { \
	    echo "error: Tallyring needs Python 3.11 or newer; $(PYTHON) is $$($(PYTHON) --version 2>&1). Name another: make PYTHON=python3.12" >&2; exit 1; }; \
	  $(PYTHON) -m venv $(VENV) || { \
	    echo "error: $(PYTHON) can't make a virtual environment. On Debian and Ubuntu: apt install python3-venv" >&2; exit 1; }; }
	@$(BIN)/python -c 'import sys; sys.exit(sys.version_info < (3, 11))' || { \
	  echo "error: $(VENV) has $$($(BIN)/python --version 2>&1), Tallyring needs 3.11 or newer: make distclean, then make PYTHON=python3.12" >&2; exit 1; }
	@$(BIN)/python -m pip install --quiet -e . -e ./client -c constraints.txt
	@touch $@

$(MANUAL): $(RUN)
	@echo "Installing the manual's generator into $(VENV) ..."
	@$(BIN)/python -m pip install --quiet -e '.[manual]' -c constraints.txt
	@touch $@

$(STAMP): $(RUN)
	$(BIN)/python -m pip install --quiet -e '.[dev]' -c constraints.txt
	@touch $@

# Write the bytecode once, or every worker of the first run compiles the same modules. That run reports any errors.
$(COMPILED_QUICK): MARKERS = not slow
$(COMPILED) $(COMPILED_QUICK): $(STAMP)
	@$(BIN)/python -m pytest --collect-only -m "$(MARKERS)" >/dev/null || true
	@touch $@

clean:
	rm -rf $(COMPILED) $(COMPILED_QUICK) build dist *.egg-info client/build client/*.egg-info .pytest_cache .mypy_cache .ruff_cache .hypothesis
	find agent client cluster bench examples manual tests -name __pycache__ -type d -prune -exec rm -rf {} + 2>/dev/null || true

distclean: clean
	rm -rf $(VENV)
