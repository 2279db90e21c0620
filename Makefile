# Everything a developer does, by name. `make` alone lists it. Needs only Python 3.11 or later, with its venv module.

VENV := .venv
BIN := $(VENV)/bin
SEED ?= 1
NODES ?= 5

# One more than a small machine has cores, because tests of a mesh often wait.
PARALLEL := -n 3 --dist worksteal
MAKEFLAGS += --no-print-directory

# Where Python is told to keep no bytecode, each of the many processes that tests start would compile the package again.
export PYTHONDONTWRITEBYTECODE :=

# Commands are tried, not only looked for: a launcher of a version manager may stand in the path without that version.
find_python = for each in $(or $(PYTHON),python3.14 python3.13 python3.12 python3.11 python3); do \
	if $$each -c 'import sys, venv, ensurepip; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then echo $$each; break; fi; \
	done

.DEFAULT_GOAL := help
.PHONY: help setup run check test quick libraries system sim chaos bench figures docs build clean

help: ## Show this list
	@awk -F ':.*## ' '/^[a-z]+:.*## / { printf "  make %-10s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

setup: $(VENV)/.test ## Make .venv with MeshFlow and the tools to develop it (PYTHON=... chooses the Python)

run: $(VENV)/.plain ## Start a mesh on this machine and watch it work: `meshflow demo`
	@$(BIN)/meshflow demo
	@echo "(meshflow is in $(BIN): . $(BIN)/activate)"

check: $(VENV)/.test ## Format, lint, types and house rules, without changing anything
	@$(BIN)/ruff format --check --quiet . || { echo "some files are not formatted; run: $(BIN)/ruff format ."; exit 1; }
	@$(BIN)/ruff check --quiet .
	@$(BIN)/mypy
	@$(BIN)/python -m pytest --quiet --no-header tests/test_tidy.py

test: check ## Check, then run all tests; each run tells what was skipped, and why
	@$(BIN)/python -m pytest $(PARALLEL) --ignore tests/test_tidy.py

# Simulations and replacements of servers take half of the time, and use nothing that differs between Pythons.
NOT_QUICK := tests/test_tidy.py tests/sim tests/containers tests/store/test_mongo_faults.py
# Of the tests with real processes: the examples, and those that send code to them.
QUICK_SYSTEM := $(addprefix tests/system/test_,examples.py code_of_runs.py odd_modules.py)

quick: $(VENV)/.test ## Run the quick tests and the examples, for example on another Python (VENV=... PYTHON=...)
	@$(BIN)/python -m pytest $(PARALLEL) -m "not system" $(addprefix --ignore ,$(NOT_QUICK))
	@$(BIN)/python -m pytest $(PARALLEL) $(QUICK_SYSTEM)

LIBRARIES := astropy h5py jax matplotlib numba polars pyarrow pydantic torch xarray

libraries: $(VENV)/.test ## Install torch, jax and eight other large libraries into .venv, and run a workflow with each
	@$(BIN)/python -m pip --disable-pip-version-check install -qq $(LIBRARIES)
	@MESHFLOW_TEST_LIBRARIES=1 $(BIN)/python -m pytest tests/libraries

system: $(VENV)/.test ## Run only the tests that start real processes
	@$(BIN)/python -m pytest $(PARALLEL) -m system

sim: $(VENV)/.plain ## Simulate a mesh under faults, the same for the same SEED= and NODES=
	@$(BIN)/python -m meshflow.sim --seed $(SEED) --nodes $(NODES)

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
	@$(BIN)/python -m pip --disable-pip-version-check wheel -qq --no-deps --wheel-dir dist .
	@ls dist/*.whl

clean: ## Remove .venv and all that was built or cached
	rm -rf $(VENV) build dist *.egg-info .coverage .hypothesis .mypy_cache .pytest_cache .ruff_cache
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

$(VENV)/bin/python:
	@python=$$($(find_python)); \
	if [ -z "$$python" ]; then \
		echo "no usable Python found: MeshFlow needs Python 3.11 or later with venv (on Debian: apt install python3-venv);" >&2; \
		echo "tried: $(or $(PYTHON),python3.14 python3.13 python3.12 python3.11 python3); name yours with: make setup PYTHON=/path/to/python3" >&2; \
		exit 1; \
	fi; \
	echo "making $(VENV) with $$($$python --version); then pip fetches what is needed, which takes a minute"; \
	$$python -m venv $(VENV)

# By its folder, not by a finder, which type checkers of programs do not follow.
EDITABLE := --config-settings editable_mode=compat

# pip compiles what it installs, but not what stays in its place.
$(VENV)/.plain: setup.cfg pyproject.toml | $(VENV)/bin/python
	@$(BIN)/python -m pip --disable-pip-version-check install -qq -e . $(EDITABLE)
	@$(BIN)/python -m compileall -q meshflow
	@touch $@

$(VENV)/.test: setup.cfg pyproject.toml | $(VENV)/bin/python
	@$(BIN)/python -m pip --disable-pip-version-check install -qq -e '.[test]' $(EDITABLE)
	@$(BIN)/python -m compileall -q meshflow
	@touch $(VENV)/.plain $@

$(VENV)/.docs: setup.cfg pyproject.toml | $(VENV)/bin/python
	@$(BIN)/python -m pip --disable-pip-version-check install -qq -e '.[docs]' $(EDITABLE)
	@touch $@
