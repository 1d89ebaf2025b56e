# Installations, generated files and the container image. `make help-build` lists them.

##@ Partial installations

setup-runtime: $(call runtime_stamps,$(subst $(COMMA), ,$(SERVICES))) ## install only what `make up` needs, without starting a cluster (SERVICES=search)

clients: build/clients/.own ## install third-party clients and orrery-client, for the conformance suites and examples/

PIP = $(BIN)/python -m pip --disable-pip-version-check --quiet
PRINT_PACKAGES = import sysconfig; print(sysconfig.get_path("purelib"))

installed-wheel: setup ## build the wheel and install it in build/installed, which borrows the other packages from .venv
	@rm -rf build/installed
	@$(BIN)/python -m venv --without-pip build/installed
	@$(PIP) wheel --no-deps --no-build-isolation --wheel-dir build/installed .
	@$(PIP) --python build/installed/bin/python install --no-deps --no-index build/installed/*.whl
	@$(BIN)/python -c '$(PRINT_PACKAGES)' >"$$(build/installed/bin/python -c '$(PRINT_PACKAGES)')/borrowed.pth"

##@ Generated files

proto: $(STAMPS)/proto ## generate the gRPC stubs in cluster/pb (part of setup)

lock: $(STAMPS)/dependencies ## regenerate the lock files from pyproject.toml (names, versions and hashes only)
	@tools/lock

compose-file: setup ## regenerate docker-compose.yml from the service specs
	@$(BIN)/python tools/compose.py

kubernetes-files: setup ## regenerate deploy/kubernetes from the service specs
	@$(BIN)/python -m tools.kubernetes

dashboards: setup ## regenerate deploy/grafana from the services' panels
	@$(BIN)/python -m tools.dashboards

reference-pages: setup ## regenerate the pages of settings, commands, ports and alerts in docs/
	@$(BIN)/python -m tools.reference_pages

##@ Container image

# The base image. Without an image registry: make base-image wheels image BASE=orrery-base:local
BASE ?= python:3.11-slim
# WITH=postgres builds the images that have PostgreSQL: orrery-postgres:local and orrery-postgres-base:local.
WITH ?=
IMAGE ?= orrery$(WITH:%=-%):local

image: ## build the image (BASE=... names another base image; WITH=postgres adds PostgreSQL)
	@docker build --quiet --build-arg BASE=$(BASE) --build-arg WITH=$(WITH) --file deploy/Dockerfile --tag $(IMAGE) .

base-image: ## build the base image orrery-base:local with debootstrap, without an image registry (needs root)
	@deploy/base-image orrery$(WITH:%=-%)-base:local $(WITH)

wheels: setup ## download the locked packages to build/wheels, for an offline image build
	@deploy/wheels $(BASE)
