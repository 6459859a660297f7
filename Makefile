# All commands for users, developers and CI. `make help` lists the targets.

# With this variable, every process of a test would compile again what it imports.
unexport PYTHONDONTWRITEBYTECODE

PYTHON ?= python3
BIN := .venv/bin
AUTHORITIES := $(CURDIR)/tests/authorities
# Each worker of pytest imports all test files that it finds, so a suite leaves out the folders that have none of its tests.
without = $(addprefix --ignore=tests/,$(1))
# MARKS narrows the suites that take minutes: `.ci/run` sets it to `not long`, and `make long` to `long`.
marked = -m "($(1))$(if $(MARKS), and ($(MARKS)))"
COMPILE := $(BIN)/uv pip compile -q --generate-hashes --no-header --no-emit-index-url

.PHONY: help help-all test-heavy heavy-list sim-incidents ci demo demo-jaeger demo-socketio test golden long endurance lowest slow properties sim sim-agents sim-cases sim-cut-off sim-limits sim-week mutants check style types e2e e2e-shared e2e-quiet e2e-busy servers servers-alone nights kubernetes rollouts catalogue catalogue-short sdk slow-and-sdk bench bench-short certify nats-server tools tools-e2e tools-servers tools-kubernetes tools-long docs pictures reference jaeger wheel image chart release lock clean

FIRST_TARGETS := demo demo-jaeger test check test-heavy golden reference docs ci long clean help-all
described = grep -E "^$(1):.*\#\#" Makefile | sed 's/:.*\#\#/\t/' | expand -t 17

help:
	@for target in $(FIRST_TARGETS); do $(call described,$$target); done

help-all:        ## also list the single suites, the tools and the steps of a release
	@$(call described,[a-z0-9-]+)

demo: .venv/ready ## rehearse the incident of 9 December 2020 on a cluster of six nodes, or without nats-server on a simulated chat
	@if $(BIN)/python -c 'from cluster.jetstream import find_binary; find_binary()' 2>/dev/null; then exec $(BIN)/canary rehearse 2020-12-09; fi; \
	echo 'The test cluster needs nats-server (`make nats-server`), so this plays `canary demo` instead.'; exec $(BIN)/canary demo

demo-jaeger: .venv/ready ## play the demo into Jaeger, and link to a failed and a healthy heartbeat
	@$(BIN)/python tools/jaeger.py demo

demo-socketio: .venv/ready ## take the Redis adapter from one of three Socket.IO nodes, and show canary naming that node
	@PATH="$(CURDIR)/$(BIN):$$PATH" examples/socketio/demo.sh

# Each worker first imports all tests, so more workers than cores pay only for the heavy tests, many of which wait.
WORKERS ?= 2
test-heavy: WORKERS = 4

# In a time zone that is not UTC, because times that are marked as UTC would be right by accident there. With a single certificate
# authority, because reading those of the system takes 40 ms for each client and process, which was a tenth of the time.
LOCAL_TESTS = TZ=XST-5:45 SSL_CERT_FILE="$(AUTHORITIES)/only.pem" SSL_CERT_DIR="$(AUTHORITIES)" \
	$(BIN)/pytest -q -n $(WORKERS) $(call without,bench e2e kubernetes sdk servers) -m "not e2e and not slow$(if $(1), and $(1))"

test: .venv/ready ## run the quick tests, which need no root and only loopback
	@$(call LOCAL_TESTS,not heavy)

test-heavy: .venv/ready ## run the other tests that need no more than that
	@$(call LOCAL_TESTS,heavy)

heavy-list: .venv/ready ## divide the tests between these two anew, by their times on an idle machine
	@$(LOCAL_TESTS) --durations=0 | $(BIN)/python tools/heavy_tests.py

# The files are deleted first, so that no text stays whose test is gone.
golden: .venv/ready ## renew the texts in tests/golden/ after a change of wording
	@rm -f tests/golden/*.txt
	@CANARY_RENEW_GOLDEN=1 $(LOCAL_TESTS) -m "not e2e" $$(grep -rl --include='test_*.py' 'tests.support.golden' tests)

ci:              ## run .ci/run, the gate for each night: also the suites with real servers
	@.ci/run

long: tools .venv/ready ## run what .ci/run leaves out, and resume after a failure; PARTS="sim servers" runs these, JOBS=2 two at a time
	@$(BIN)/python tools/long.py --jobs $(or $(JOBS),1) $(PARTS)

COUNTS ?= 100,50,20
endurance: .venv/ready ## reload and stop real agents while nodes restart; COUNTS=restarts,reloads,stops
	@CANARY_ENDURANCE=$(COUNTS) $(BIN)/pytest -q -s tests/e2e/test_endurance.py

# The tests of the parts that use libraries, without those that take long.
LOWEST_TESTS := $(addprefix tests/,test_api.py test_events.py test_wire.py journal/test_rows.py journal/sums cli/test_examples.py cli/test_on_cluster.py cli/test_options.py \
	drivers/centrifugo drivers/custom drivers/test_tokens.py drivers/xmpp/test_xmpp.py outputs/console/test_screen.py outputs/metrics outputs/otlp \
	outputs/page/test_runbooks.py outputs/page/test_views.py outputs/traces/test_builder.py cluster/test_protocol.py cluster/test_rest.py)

# Not the whole extra `dev`, whose linters need newer versions of the dependencies.
LOWEST_TOOLS := aiosmtpd|hypothesis|prometheus-client|pytest|pytest-timeout|pytest-trio|pytest-xdist|trustme

lowest: .venv/ready ## test with the lowest version of each dependency that pyproject.toml allows
	@rm -rf build/lowest && $(BIN)/uv venv -q --python $(BIN)/python build/lowest
	@$(BIN)/uv pip compile -q --python $(BIN)/python --resolution lowest-direct --extra cluster --extra apprise pyproject.toml -o build/lowest/lowest.txt
	@$(BIN)/uv pip install -q --compile-bytecode --python build/lowest/bin/python -r build/lowest/lowest.txt -e . \
		$$(grep -oE '^($(LOWEST_TOOLS))==\S+' requirements.lock)
	@[ ! -e $(BIN)/nats-server ] || cp $(BIN)/nats-server build/lowest/bin/
	@build/lowest/bin/pytest -q -n 2 --dist loadscope -p no:cacheprovider $(LOWEST_TESTS) -m "not e2e and not slow"

slow: .venv/ready ## run the tests that take seconds, such as every fault that the cluster can inject
	@$(BIN)/pytest -q -n 3 --dist loadfile $(call without,e2e kubernetes sdk servers simulation/whole) -m slow

properties: .venv/ready ## run the property tests with ten times as many examples as `make test`
	@$(BIN)/pytest -q --hypothesis-profile=thorough $(call without,bench e2e kubernetes sdk servers) -m hypothesis

sim: .venv/ready ## simulate the whole fleet in virtual time: a thousand hours; SEEDS=n sets the number of runs, SEED=n repeats one
	@$(BIN)/python -m tests.simulation $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),34))

sim-agents: .venv/ready ## simulate whole agents with 80 seeds; SEEDS=n sets their number, SEED=n repeats one
	@$(BIN)/python -m tests.simulation.whole $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),80)) $(if $(NO_KEY),--no-key)

sim-cases: .venv/ready ## simulate whole agents in the cases that are written as tests
	@$(BIN)/pytest -q -n auto tests/simulation/whole $(call marked,slow)

sim-cut-off: .venv/ready ## simulate a node that is cut off behind a load balancer, with 200 seeds; SEEDS=n sets their number
	@$(BIN)/python -m tests.simulation.whole --cut-off $(or $(SEEDS),200)

sim-limits: .venv/ready ## simulate agents that share a connection limit, with 500 seeds; SEEDS=n sets their number, NO_KEY=1 omits `canaries`
	@$(BIN)/python -m tests.simulation.whole --limits $(or $(SEEDS),500) $(if $(NO_KEY),--no-key)

sim-incidents: .venv/ready ## count the wrong alerts in 300 generated incidents; SEEDS=n sets their number, SEED=n shows one, KIND=hard plays others
	@$(BIN)/python -m tests.simulation.incidents --kind $(or $(KIND),plain) $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),300))

sim-week: .venv/ready ## simulate whole agents for a week with a deploy every hour, and check that they do not grow
	@$(BIN)/python -m tests.simulation.whole --days 7

mutants: .venv/ready ## plant bugs and false messages, one at a time, and check that the tests find each
	@$(BIN)/python tools/mutants.py

check: style types test ## run before a commit: lint, types, tests

style: .venv/ready
	@$(BIN)/ruff check . && $(BIN)/ruff format --check .

types: .venv/ready
	@$(BIN)/mypy

e2e: e2e-shared e2e-quiet e2e-busy ## run all end-to-end tests

e2e-shared: .venv/ready ## test with the real Jaeger, Prometheus, Alertmanager and Chromium, and run the commands of the documentation
	@$(BIN)/pytest -q -n 4 --dist loadfile $(call without,bench kubernetes sdk servers) $(call marked,e2e and not quiet and not busy)

# A rehearsal needs a quarter of a core.
e2e-quiet: .venv/ready ## run the rehearsals that measure, three at a time on a machine that is idle otherwise
	@$(BIN)/pytest -q -n 3 --dist loadfile tests/e2e $(call marked,quiet)

e2e-busy: .venv/ready ## play one incident to many agents at once, which takes a whole small machine
	@$(BIN)/pytest -q tests/e2e -m busy

servers: tools-servers .venv/ready ## test fleets on real chat servers, with every driver and four presets; CANARY_SERVERS=full runs for an hour
	@$(BIN)/pytest -q -n 3 --dist loadfile tests/servers --deselect tests/servers/test_nights.py::test_night $(call marked,servers and not alone)

servers-alone: tools-servers .venv/ready ## run the tests on Synapse and Dendrite that need an idle machine, one at a time
	@$(PYTHON) tools/servers.py install dendrite
	@$(BIN)/pytest -q tests/servers -m alone

nights: tools-servers .venv/ready ## play whole incidents on real chat servers, on an idle machine, and print the alerts; NIGHT=name plays one
	@$(BIN)/pytest -v -s -n 0 "tests/servers/test_nights.py::test_night$(if $(NIGHT),[$(NIGHT)])"

kubernetes: .venv/ready ## run the image and the chart on a real Kubernetes node, through good and bad rollouts; needs root
	@$(BIN)/pytest -q -s tests/kubernetes $(call marked,kubernetes)

rollouts: .venv/ready ## play those rollouts, and print their alerts and figures; PLAYS="api-memory healthy" plays these, JOBS=4 four at a time
	@$(BIN)/python -m tests.kubernetes $(if $(JOBS),--jobs $(JOBS)) $(PLAYS)

nats-server: .venv/ready ## download nats-server for the test cluster, or fail with the other ways to get it
	@$(BIN)/python tools/nats_server.py

tools: nats-server tools-e2e tools-servers tools-kubernetes tools-long ## install the programs that the longer suites use; Jaeger and Prometheus take minutes to build

tools-e2e:
	@$(PYTHON) tools/jaeger.py install
	@$(PYTHON) tools/prometheus.py path prometheus
	@$(PYTHON) tools/chromium.py
	@$(PYTHON) tools/shells.py
	@$(PYTHON) tools/image_python.py

tools-servers:
	@$(PYTHON) tools/servers.py install all

tools-kubernetes: .venv/ready
	@$(BIN)/python tools/kubernetes.py

# Only the tests with the mark `long` use these.
tools-long: .venv/ready
	@$(PYTHON) tools/prometheus.py install
	@$(PYTHON) tools/linters.py path actionlint
	@$(PYTHON) tools/linters.py path kustomize
	@$(PYTHON) tools/jaeger_pages.py
	@$(PYTHON) tools/locust.py
	@$(BIN)/python tools/podman.py

catalogue: .venv/ready ## inject every fault on real clusters and compare canary's diagnosis with it
	@$(BIN)/pytest -q -s tests/e2e/test_catalogue.py

# One fault of each kind.
catalogue-short: .venv/ready
	@CANARY_CATALOGUE=short $(BIN)/pytest -q -s tests/e2e/test_catalogue.py

sdk: .venv/ready ## test the cluster with the official, unmodified Stream Chat SDKs
	@$(BIN)/pytest -q tests/sdk

# Side by side, because their tests mostly wait.
slow-and-sdk: .venv/ready
	@$(BIN)/pytest -q -n 3 --dist loadfile $(call without,e2e kubernetes servers simulation/whole) $(call marked,slow or sdk)

bench: .venv/ready ## measure performance, and fail if a ratio or a size misses its bar; writes build/bench.jsonl
	@mkdir -p build && rm -f build/bench.jsonl
	@CANARY_BENCH=full CANARY_BENCH_JSON=build/bench.jsonl $(BIN)/pytest -q -s -m bench tests/bench

# For `make long`: it checks that the benchmarks still run. It prints the figures and fails by none.
bench-short: .venv/ready
	@$(BIN)/pytest -q -s -m bench tests/bench

certify: .venv/ready ## measure the detector, and fail if it misses a bar; CASE=15 SEED=3 measures one
	@$(BIN)/python -m tests.bench.certify $(if $(CASE),--case $(CASE)) $(if $(SEED),--seed $(SEED))

docs: .venv/ready ## build the site from docs/ and check its links
	@$(BIN)/sphinx-build -W --keep-going -q -b html docs build/site
	@echo "open build/site/index.html"

pictures: .venv/ready ## renew the screenshots of the documentation, from the real page during an incident
	@$(BIN)/python -m tests.support.pictures

reference: .venv/ready ## generate the pages of docs/reference/ from the code, and deploy/kubernetes/ from the chart, which needs Helm
	@$(BIN)/python -m tools.reference

jaeger: .venv/ready ## download or build Jaeger, and run it on http://127.0.0.1:16686
	@$(BIN)/python tools/jaeger.py get
	@$(BIN)/python tools/jaeger.py run

wheel: .venv/ready ## build dist/canary_fleet-*.whl, which deploy/container/Containerfile installs
	@rm -rf dist && $(BIN)/python -m hatchling build -t wheel -d dist

image: .venv/ready ## build the container image with Podman, and run it through an incident; needs root
	@$(BIN)/python tools/podman.py
	@$(BIN)/pytest -q tests/deploy/test_image.py

DIST ?= dist
chart:           ## package the Helm chart as dist/canary-VERSION.tgz; IMAGE=REGISTRY/NAME makes that image its default
	@helm=$$($(PYTHON) tools/helm.py) && copy=$$(mktemp -d) && trap 'rm -r "$$copy"' EXIT && cp -r deploy/helm/canary "$$copy" && \
	$(if $(IMAGE),sed -i 's|^  repository: .*|  repository: $(IMAGE)|' "$$copy/canary/values.yaml" &&) \
	"$$helm" package "$$copy/canary" --destination $(DIST)

release: wheel   ## build the wheel and, if Docker or Podman is installed, the container image canary:VERSION
	@engine=$$(command -v docker || command -v podman) || { echo "built $$(ls dist); no image, because neither docker nor podman is installed"; exit 0; }; \
	version=$$(ls dist | cut -d- -f2); \
	$$engine build -f deploy/container/Containerfile -t canary:$$version . && echo "built $$(ls dist) and the image canary:$$version"

lock: .venv/ready ## renew every lock file of Python packages
	@$(COMPILE) --upgrade --all-extras pyproject.toml -o requirements.lock
	@$(COMPILE) -c requirements.lock pyproject.toml -o deploy/requirements.lock
	@$(COMPILE) -c requirements.lock --extra cluster pyproject.toml -o deploy/cluster.lock
	@$(COMPILE) -c requirements.lock --extra browser pyproject.toml -o deploy/browser.lock
	@$(COMPILE) --upgrade tools/locks/uv.in -o tools/locks/uv.lock
	@$(COMPILE) --upgrade --only-binary :all: tools/locks/synapse.in -o tools/locks/synapse.lock
	@$(COMPILE) --upgrade --only-binary :all: tools/locks/channels.in -o tools/locks/channels.lock
	@$(COMPILE) --upgrade --only-binary :all: tools/locks/locust.in -o tools/locks/locust.lock
	@$(COMPILE) --upgrade --only-binary :all: tools/locks/podman-compose.in -o tools/locks/podman-compose.lock
	@$(COMPILE) --upgrade --only-binary :all: --python-version 3.11 --excludes tools/locks/open-webui.excludes tools/locks/open-webui.in -o tools/locks/open-webui.lock

clean:           ## remove everything that the targets created
	@rm -rf .venv .cluster .rehearsals build dist .image .jaeger .kubernetes .linters .locust .podman .prometheus .python .servers .mypy_cache .pytest_cache .ruff_cache .hypothesis tests/sdk/node_modules tests/sdk/recipes/node_modules tests/monitoring/node_modules

# pip installs uv, and uv installs the rest in a third of the time that pip takes. Both check every package against its hash.
# All of it is compiled, so that the first start of a command or of a test cluster is as fast as the others.
.venv/ready: requirements.lock tools/locks/uv.lock pyproject.toml
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 15))' || { echo "Python 3.15 or later is required; choose one with: make PYTHON=python3.15"; exit 1; }
	@$(PYTHON) -c 'import venv, ensurepip' 2>/dev/null || { echo "venv is missing: on Debian and Ubuntu, install python3.15-venv"; exit 1; }
	@echo "installing into .venv"
	@$(PYTHON) -m venv .venv
	@$(BIN)/pip install -q --disable-pip-version-check --require-hashes -r tools/locks/uv.lock
	@$(BIN)/uv pip install -q --compile-bytecode --python $(BIN)/python --require-hashes -r requirements.lock
	@$(BIN)/uv pip install -q --python $(BIN)/python --no-deps --no-build-isolation -e .
	@$(BIN)/python -m compileall -q canary cluster
	@$(BIN)/python tools/nats_server.py || echo "Continuing without nats-server: the tests on the test cluster are skipped."
	@touch $@
