# `make run` and `make test` install what they need. `make help` lists all commands.
PYTHON ?= python3
VENV := .venv
ifneq ($(origin PYTHON),file)
# `make PYTHON=python3.13 …` uses the virtual environment .venv-3.13.
PYTHON_VERSION := $(shell $(PYTHON) -c 'import sys; print("%d.%d" % sys.version_info[:2])')
$(if $(PYTHON_VERSION),,$(error PYTHON=$(PYTHON) does not run))
VENV := .venv-$(PYTHON_VERSION)
endif
BIN := $(VENV)/bin
ENVIRONMENT := $(VENV)/.created
SERVER := $(VENV)/.server
QUICK_TOOLS := $(VENV)/.quick-tools
STAMP := $(VENV)/.installed
CHECKERS := $(VENV)/.checkers
SITE_TOOLS := $(VENV)/.site-tools
# It installs the versions of constraints.txt. `PINS=no` leaves the choice to pip.
PIP_INSTALL := $(BIN)/python -m tools.install $(VENV)
PORT ?= 8101
# How many tests run at a time. Most of them wait for processes or timers, so there can be more than
# processor cores. `JOBS=` runs them one by one. The quick tests start few processes, so more of them fit.
ifeq ($(MAKECMDGOALS),test)
JOBS ?= 6
endif
# Each of these tests runs a control plane.
ifeq ($(MAKECMDGOALS),test-kubernetes)
JOBS ?= 2
endif
JOBS ?= 4
# `SHUFFLE=1` runs the files, and the tests of each file, in the random order of this seed.
RUN_OPTIONS := $(if $(JOBS),-n $(JOBS)) $(if $(SHUFFLE),--random-order --random-order-seed $(SHUFFLE))
# `SLOWEST=15` lists the tests that took longest.
RUN_OPTIONS += $(if $(SLOWEST),--durations $(SLOWEST))
GO ?= go
# The tests start Python hundreds of times, which is faster if it may store its bytecode.
unexport PYTHONDONTWRITEBYTECODE
INTEROP := build/interop/rafthttp-interop
COMPILED := build/compiled
COMPILED_DIST := build/dist
OLDEST := .venv-oldest
NEWEST := .venv-newest
# `ALSO=varying` adds the slow tests with this marker to the quick ones.
QUICK_MARKS := (not slow$(if $(ALSO), or $(ALSO))) and not soak
# All tests of these directories are slow (tests/conftest.py), and some import what only $(STAMP) installs.
QUICK_TESTS := -m '$(QUICK_MARKS)' $(addprefix --ignore tests/,process proxy interop)
SOAK_SIMULATORS := $(addprefix soak-,core servers releases marks site)
SOAK_PARTS := soak-tests soak-hypothesis $(SOAK_SIMULATORS) soak-explorer
# The days since 1970, so that `make soak` tries other seeds every day.
DAY = $(shell echo $$(($$(date +%s) / 86400)))

.DEFAULT_GOAL := help
.PHONY: help run test test-all test-part coverage test-oldest test-newest pins test-types test-compiled test-deploy test-kubernetes test-kubelet compiled dist site test-site docs pictures interop soak $(SOAK_PARTS) mutants fuzz bench verify fix clean

help:  ## list the commands
	@grep -E '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 16

$(ENVIRONMENT): pyproject.toml constraints.txt
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' \
		|| { echo "Python 3.11 or newer is needed: make PYTHON=python3.12 ..." >&2; exit 1; }
	$(PYTHON) -m tools.install $(VENV) --create
	@touch $@

$(SERVER): $(ENVIRONMENT)
	$(PIP_INSTALL) --editable '.[server,speed]'
	@touch $@

$(QUICK_TOOLS): $(ENVIRONMENT)
	$(PIP_INSTALL) pytest
	@# pip uses one processor core, so another one compiles the tests meanwhile.
	$(BIN)/python -m tools.precompile $(QUICK_TESTS) & \
		$(PIP_INSTALL) --editable '.[test-quick]'; status=$$?; wait; exit $$status
	@# Compile the libraries once, or each worker of the first run does it. That run reports any error.
	@for tests in "tests/contrib tests/admin" "tests/http tests/state/values"; do \
		$(BIN)/python -m pytest --collect-only $$tests >/dev/null & done; wait
	@touch $@ $(SERVER)

$(STAMP): $(QUICK_TOOLS)
	@# uWSGI is linked to the Python that builds it. A wheel in pip's cache may belong to another one.
	$(PIP_INSTALL) --no-cache-dir --no-deps uwsgi
	$(PIP_INSTALL) --editable '.[test]'
	@touch $@

$(CHECKERS): $(STAMP)
	$(PIP_INSTALL) --editable '.[check]'
	@touch $@

$(SITE_TOOLS): $(SERVER)
	$(PIP_INSTALL) --editable '.[docs]'
	@touch $@

run: $(SERVER)  ## start a cluster of three nodes on one port each (PORT=8101)
	@# `set -m` lets Ctrl-C reach only the cluster, which then exits with 0. Otherwise make reports an error.
	@if [ -t 0 ]; then set -m; fi; $(BIN)/rafthttp cluster --nodes 3 --port $(PORT)

test: $(QUICK_TOOLS)  ## run the quick tests, in 3 minutes (JOBS=6 at a time; SHUFFLE=1: in a random order)
	$(BIN)/python -m pytest $(QUICK_TESTS) $(RUN_OPTIONS) $(TESTS)

test-all: $(STAMP)  ## run the slow tests, which `make test` leaves out
	@# Without Go or its modules, pytest skips the tests that need them, and says so.
	@if command -v $(GO) >/dev/null; then $(MAKE) --no-print-directory interop || true; fi
	$(BIN)/python -m pytest -m 'slow and not soak' $(RUN_OPTIONS) $(TESTS)

test-part: $(STAMP)  ## run the quick and the slow tests of some files or folders (TESTS="tests/kv tests/process/kv")
	$(if $(TESTS),,$(error Name the tests in TESTS. CONTRIBUTING.md lists those of each subject))
	@if command -v $(GO) >/dev/null; then $(MAKE) --no-print-directory interop || true; fi
	$(BIN)/python -m pytest -m 'not soak' $(RUN_OPTIONS) $(TESTS)

coverage: $(STAMP)  ## report the lines and branches of src that the quick tests miss (SLOW=1: and the slow ones)
	@if [ -n "$(SLOW)" ] && command -v $(GO) >/dev/null; then $(MAKE) --no-print-directory interop || true; fi
	@rm -rf build/coverage
	@# Measuring slows the code down, so a test of a duration may fail. The report is printed anyway.
	$(BIN)/coverage run -m pytest $(if $(SLOW),-m 'not soak',$(QUICK_TESTS)) $(if $(JOBS),-n 3) $(TESTS); \
		status=$$?; $(BIN)/coverage combine --quiet && $(BIN)/coverage report && exit $$status

$(OLDEST)/.installed: pyproject.toml constraints.txt tools/oldest.py | $(ENVIRONMENT)
	rm -rf $(OLDEST)
	python="$$($(BIN)/python -m tools.pythons 3.11)" \
		&& "$$python" -m tools.install $(OLDEST) --create --lowest --editable '.[test-quick]'
	@touch $@

test-oldest: $(OLDEST)/.installed  ## run the quick tests (or TESTS) with the oldest Python and the lowest declared versions
	$(OLDEST)/bin/python -m pytest $(QUICK_TESTS) $(RUN_OPTIONS) $(TESTS)

test-newest:  ## run the quick tests with the newest versions of all packages, instead of the pinned ones
	rm -rf $(NEWEST)
	$(MAKE) --no-print-directory test VENV=$(NEWEST) PINS=no

pins:  ## renew constraints.txt: pin the newest versions of all that the checks install
	@# Without the old pins, which may be the reason to renew them.
	PINS=no $(PYTHON) -m tools.install build/pins --create --upgrade --group pins
	build/pins/bin/python -m tools.pins

test-types: $(CHECKERS)  ## check that mypy and pyright accept the examples, and find mistakes in users' code
	$(BIN)/python -m pytest tests/type_checkers/check_types.py

compiled: $(COMPILED)/.built  ## build the package with its hot path compiled, into build/compiled

$(COMPILED)/.built: $(CHECKERS) $(shell find src -name '*.py')
	@rm -rf $(COMPILED)
	$(BIN)/python -m tools.dist --this-python $(COMPILED_DIST)
	$(PIP_INSTALL) --no-deps --target $(COMPILED) $(COMPILED_DIST)/*-cp3*.whl
	@touch $@

test-compiled: compiled  ## run the quick tests in TESTS (raft, state, testing and compat) with build/compiled
	PYTHONPATH="$(CURDIR)/$(COMPILED)" $(BIN)/python -c \
		'from rafthttp import raft; assert raft.IS_COMPILED, raft.__file__'
	PYTHONPATH="$(CURDIR)/$(COMPILED)" RAFTHTTP_DIST=$(COMPILED_DIST) RAFTHTTP_INTEROP_GO="$(CURDIR)/$(INTEROP)" \
		$(BIN)/python -m pytest -m '$(QUICK_MARKS) and not interpreted' -k 'not tar.gz and not none-any' \
		$(RUN_OPTIONS) $(or $(TESTS),tests/release/check_dist.py tests/raft tests/support tests/state tests/testing tests/compat \
			tests/member/copies/test_format_change.py)

dist: $(CHECKERS)  ## build the source distribution and all wheels into dist, and run a cluster with each
	$(BIN)/python -m tools.dist dist
	RAFTHTTP_DIST=dist $(BIN)/python -m pytest -v tests/release/check_dist.py tests/release/test_upgrade.py

test-deploy: $(QUICK_TOOLS)  ## follow the guides for systemd and Docker in an emulated machine (needs Debian, root, mmdebstrap and qemu)
	$(BIN)/python -m pytest -v --timeout 3600 tests/deploy/check_guides.py $(if $(ONLY),-k '$(ONLY)')

test-kubernetes: $(STAMP)  ## follow the guides for Kubernetes under a load, with stand-ins for the nodes (needs Linux, root and micromamba)
	$(BIN)/python -m harness.kubernetes.install
	$(BIN)/python -m pytest -v --timeout 1800 $(RUN_OPTIONS) --dist worksteal tests/deploy/check_kubernetes.py $(if $(ONLY),-k '$(ONLY)')

test-kubelet: $(QUICK_TOOLS)  ## run the chart and gunicorn's manifest under a real kubelet, in an emulated machine (needs what test-deploy does, and micromamba)
	$(BIN)/python -m pytest -v --timeout 7200 tests/deploy/check_kubelet.py $(if $(ONLY),-k '$(ONLY)')

site: $(SITE_TOOLS)  ## build the documentation into build/site; a warning is an error
	$(BIN)/python -m tools.docs

test-site: site $(CHECKERS)  ## check the built documentation in Chromium
	$(BIN)/python -m pytest tests/docs/check_site.py

docs: site  ## build the documentation, and serve it on this machine (DOCS_PORT=8080)
	@$(BIN)/python -m http.server --bind 127.0.0.1 --directory build/site $(or $(DOCS_PORT),8080)

pictures: $(STAMP)  ## take the pictures of the dashboard in docs/images again (needs chromium)
	RAFTHTTP_PICTURES=docs/images RAFTHTTP_SKIP_NOTHING=1 $(BIN)/python -m pytest tests/process/operators/test_dashboard.py

interop:  ## build the member in Go (hashicorp/raft), for tests of mixed clusters
	@command -v $(GO) >/dev/null || { echo "make interop: Go 1.20 or newer is needed" >&2; exit 1; }
	@# If the build fails, remove the old program, so that the tests do not use it.
	cd interop/go && $(GO) build -mod=readonly -buildvcs=false -trimpath -o ../../$(INTEROP) . \
		|| { rm -f ../../$(INTEROP); exit 1; }

soak:  ## run the long tests, then 30 minutes of each simulator (MINUTES=30) and an hour of the explorer (EXPLORE=60)
	@$(MAKE) --no-print-directory --keep-going $(SOAK_PARTS)

soak-tests: $(STAMP)
	@# Some of them run benchmarks.
	$(PIP_INSTALL) --editable '.[bench]'
	@if command -v $(GO) >/dev/null; then $(MAKE) --no-print-directory interop || true; fi
	$(BIN)/python -m pytest -m soak --timeout 3600 $(RUN_OPTIONS) --dist worksteal $(TESTS)

soak-hypothesis: $(STAMP)
	$(BIN)/python -m pytest -m 'hypothesis and not soak' --hypothesis-seed $(DAY) $(RUN_OPTIONS)

$(SOAK_SIMULATORS): soak-%: $(STAMP)
	$(BIN)/python -m harness.simulate $(filter-out --core,--$*) --minutes $(or $(MINUTES),30) --first $(DAY)000000

soak-explorer: $(STAMP)
	$(BIN)/python -m harness.explorer --minutes $(or $(EXPLORE),60) --first $(DAY)000

fuzz: $(STAMP)  ## search for inputs that cause errors, with atheris (MINUTES=5 FUZZERS=1 TARGETS="endpoint")
	$(PIP_INSTALL) --editable '.[fuzz]'
	$(BIN)/python -m fuzz.run --minutes $(or $(MINUTES),5) --jobs $(or $(FUZZERS),1) $(TARGETS)

bench: $(STAMP)  ## compare the speed with Redis, etcd and other Raft libraries (MAIN=1: main rows; QUICK=1: one run each)
	$(PIP_INSTALL) --editable '.[bench]'
	@# The report names the systems that could not be installed.
	@if command -v $(GO) >/dev/null; then $(MAKE) --no-print-directory interop || true; fi
	@sh bench/peers/install.sh
	@# Without a C compiler, the benchmark measures the package as plain Python.
	@$(MAKE) --no-print-directory compiled || true
	$(BIN)/python -m bench.compare $(if $(MAIN),--main) $(if $(QUICK),--quick)

mutants: $(STAMP)  ## put known bugs into the code, one at a time, and check that the tests find each
	$(BIN)/python -m harness.mutants tests/raft/core/testdata

verify: $(CHECKERS)  ## check format, the types of src, and imports, without changing anything
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	$(BIN)/lint-imports --no-cache
	@if command -v $(GO) >/dev/null; then cd interop/go && test -z "$$(gofmt -l .)" && $(GO) vet .; fi

fix: $(CHECKERS)  ## format the code, and fix what ruff can fix
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

clean:  ## remove all that the commands above have created
	rm -rf .venv .venv-* build dist .cache .pytest_cache .mypy_cache .ruff_cache .import_linter_cache
