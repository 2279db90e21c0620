# Everything a developer does, by name. `make` alone lists it. Needs only Python (3.15; at least 3.11), with its venv module.

VENV := .venv
BIN := $(VENV)/bin
PIP := $(BIN)/python -m pip --disable-pip-version-check
SEED ?= 1
NODES ?= 5

# Twice the cores of a small machine, because tests of a mesh often wait.
WORKERS ?= 4
# What tests may not skip for, by the names in the summary: REQUIRE="mongod podman".
REQUIRE ?=
PYTEST = $(BIN)/python -m pytest --quiet $(addprefix --require=,$(REQUIRE))
# By files, so that the fixtures of a file are set up once, and in the order of tests/durations.py.
PARALLEL = -n $(WORKERS) --dist loadfile --no-loadscope-reorder
MAKEFLAGS += --no-print-directory

# Where Python is told to keep no bytecode, each of the many processes that tests start would compile the package again.
export PYTHONDONTWRITEBYTECODE :=

# The newest version is taken. Of 3.11, the system's comes first: distributions optimize their builds, and pyenv does not.
PYTHONS := $(or $(PYTHON),python3.15 python3.14 python3.13 python3.12 /usr/bin/python3.11 python3.11 python3)

# Commands are tried, not only looked for: a launcher of a version manager may stand in the path without that version.
find_python = for each in $(PYTHONS); do \
	if $$each -c 'import sys, venv, ensurepip; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then echo $$each; break; fi; \
	done

.DEFAULT_GOAL := help
.PHONY: help setup run lint check unit test long coverage durations quick older extras libraries system sim chaos bench figures docs build clean

help: ## Show this list
	@awk -F ':.*## ' '/^[a-z]+:.*## / { printf "  make %-10s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

setup: $(VENV)/.test ## Make .venv with MeshFlow and the tools to develop it (PYTHON=... chooses the Python)

run: $(VENV)/.plain ## Start a mesh on this machine and watch it work: `meshflow demo`
	@$(BIN)/meshflow demo
	@echo "(meshflow is in $(BIN): . $(BIN)/activate)"

lint: $(VENV)/.test
	@$(BIN)/ruff format --check --quiet . || { echo "some files are not formatted; run: $(BIN)/ruff format ."; exit 1; }
	@$(BIN)/ruff check --quiet .

check: lint ## Format, lint, types and house rules, without changing anything
	@$(BIN)/mypy
	@$(PYTEST) tests/test_tidy.py

# The tests of these folders start processes or servers, fuzz, or simulate a mesh. Elsewhere, such tests have a marker.
NOT_UNIT := $(addprefix tests/,containers fuzz libraries notebooks processes sim system volumes)

unit: WORKERS = auto
unit: $(VENV)/.test ## Run the tests that need no mesh, server or long simulation: in a minute
	@$(PYTEST) $(PARALLEL) -m "not system and not slow" $(addprefix --ignore ,$(NOT_UNIT))

# Most slow tests are left to CI, which asks for the stress tests too.
SHORT := $(if $(MESHFLOW_STRESS)$(MESHFLOW_LONG),,--short)
# The number of a share of the long tests, which then runs too.
LONG_SHARE ?=

test: lint ## Run the checks, the quick tests, and each main feature end to end; the summary says what skipped tests need
	@$(BIN)/mypy --no-error-summary & types=$$!; \
	$(PYTEST) $(PARALLEL) $(SHORT) $(addprefix --long-share=,$(LONG_SHARE)); status=$$?; \
	wait $$types || { echo "mypy has failed; to see why: make check"; exit 1; }; \
	exit $$status

long: $(VENV)/.test ## Run only one share of the long tests: that of this commit, or LONG_SHARE=7
	@MESHFLOW_STRESS=1 $(PYTEST) $(PARALLEL) -m long --long-share=$(or $(LONG_SHARE),$$($(BIN)/python -m tests.long_shares))

# Measuring slows all processes down, which may fail a test. The report is written anyway.
coverage: $(VENV)/.test ## Measure the branch coverage of `make test`, or of TESTS=tests/core, in build/coverage
	@rm -rf build/coverage
	@$(BIN)/coverage run -m pytest --quiet $(PARALLEL) $(SHORT) --ignore tests/costs $(TESTS); status=$$?; \
	$(BIN)/coverage combine --quiet && $(BIN)/coverage html --quiet || exit; \
	echo "$$($(BIN)/coverage report --format=total) % of lines and branches; open build/coverage/html/index.html"; \
	exit $$status

durations: extras ## Run all tests of CI, and record the slow ones in tests/durations.txt
	@MESHFLOW_STRESS=1 $(PYTEST) $(PARALLEL) --record-durations

# Simulations and replacements of servers take half of the time, and use nothing that differs between Pythons.
NOT_QUICK := tests/test_tidy.py tests/sim tests/containers tests/store/test_mongo_faults.py
# Of the tests with real processes: the examples, and those that send code to them.
QUICK_SYSTEM := $(addprefix tests/system/test_,examples.py code_of_runs.py odd_modules.py)

quick: $(VENV)/.test ## Run the quick tests and the examples, for example on another Python (VENV=... PYTHON=...)
	@$(PYTEST) $(PARALLEL) -m "not system" $(addprefix --ignore ,$(NOT_QUICK))
	@$(PYTEST) $(PARALLEL) $(QUICK_SYSTEM)

# Stored runs contain the byte code of their Python, and the first releases work only on 3.11.
older: $(VENV)/.test ## On Python 3.11 (VENV=... PYTHON=...), run the system tests of old stores, old releases and h5py
	@$(call install,$(OLDER_EXTRAS))
	@$(PYTEST) $(PARALLEL) -m older_python $(addprefix --long-share=,$(LONG_SHARE))

# These have no build for Python 3.15.
OLDER_EXTRAS := 'h5py; python_version < "3.15"' 'onnxruntime; python_version < "3.15"' safetensors
# tests/costs has the counts of this pandas.
EXTRAS := $(OLDER_EXTRAS) duckdb netCDF4 pandas==3.1.2 pillow polars pyarrow pydantic-settings python-dotenv \
	scikit-learn sqlalchemy xarray zarr

extras: $(VENV)/.test ## Install pandas, scikit-learn, xarray and other small libraries without which some tests skip
	@$(call install,$(EXTRAS))

LIBRARIES := astropy jax numba opencv-python-headless torch

libraries: extras ## Install torch, jax and other large libraries too, and run a workflow with each
	@$(PIP) install -qq $(LIBRARIES)
	@MESHFLOW_TEST_LIBRARIES=1 $(PYTEST) tests/libraries

system: $(VENV)/.test ## Run only the tests that start real processes
	@$(PYTEST) $(PARALLEL) -m system

sim: $(VENV)/.plain ## Simulate a mesh under faults, the same for the same SEED= and NODES=
	@$(BIN)/python -m meshflow.testing.sim --seed $(SEED) --nodes $(NODES)

chaos: $(VENV)/.plain ## Break a real mesh in every way, the same for the same SEED=, and check the runs (as root: all faults)
	@$(BIN)/meshflow chaos --seed $(SEED)

bench: $(VENV)/.plain ## Measure, print tables and write them as JSON (QUESTIONS="calls peers" names some)
	@$(BIN)/python -m benchmarks $(QUESTIONS)
	@$(BIN)/python -m benchmarks.tables

figures: ## Measure the main comparisons with other systems again, and write their tables and their chart
	@$(MAKE) bench QUESTIONS="real_work peers calls"

docs: $(VENV)/.docs ## Build the manual as a site with a search, in build/site
	@$(BIN)/sphinx-build --quiet --fail-on-warning --fresh-env --conf-dir docs --doctree-dir build/doctrees . build/site
	@echo "open build/site/index.html"

build: $(VENV)/bin/python ## Build the wheel into dist/
	@$(PIP) wheel -qq --no-deps --wheel-dir dist .
	@ls dist/*.whl

clean: ## Remove .venv and all that was built or cached
	rm -rf $(VENV) build dist *.egg-info .coverage .hypothesis .mypy_cache .pytest_cache .ruff_cache
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

# By its real path, because some tests act as other users, who cannot follow a link in the home folder.
$(VENV)/bin/python:
	@python=$$($(find_python)); \
	if [ -z "$$python" ]; then \
		echo "no usable Python found: MeshFlow needs Python 3.11 or later with venv (on Debian: apt install python3-venv);" >&2; \
		echo "tried: $(PYTHONS); name yours with: make setup PYTHON=/path/to/python3" >&2; \
		exit 1; \
	fi; \
	echo "making $(VENV) with $$($$python --version); then what is needed is fetched, which takes a minute"; \
	"$$($$python -c 'import os, sys; print(os.path.realpath(sys.executable))')" -m venv $(VENV)

# By its folder, not by a finder, which type checkers of programs do not follow.
EDITABLE := --config-settings editable_mode=compat

# pip compiles what it installs, but not what stays in its place.
$(VENV)/.plain: setup.cfg pyproject.toml | $(VENV)/bin/python
	@$(call install,-e '.[standard]' $(EDITABLE))
	@$(BIN)/python -m compileall -q meshflow
	@touch $@

# The tests need uv anyway, and it installs their packages much faster than pip. It does not read pip's settings, so
# pip does the work if it has an index of its own, and also if uv fails.
install = { ! $(PIP) config list | grep -qE '\.(index-url|no-index)=' && \
	{ [ -x $(BIN)/uv ] || $(PIP) install -qq uv; } && \
	$(BIN)/uv pip install -qq --python $(BIN)/python --compile-bytecode $(1); } || $(PIP) install -qq $(1)

# pytest compiles the tests when it first collects them: once here, not in each worker. Errors show when they run.
$(VENV)/.test: setup.cfg pyproject.toml | $(VENV)/bin/python
	@$(call install,-e '.[test]' $(EDITABLE))
	@$(BIN)/python -m compileall -q -j 0 meshflow
	@$(PYTEST) --collect-only >/dev/null || true
	@touch $(VENV)/.plain $@

$(VENV)/.docs: setup.cfg pyproject.toml | $(VENV)/bin/python
	@$(call install,-e '.[docs]' $(EDITABLE))
	@touch $@
