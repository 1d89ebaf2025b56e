# The rules that create the Python environments.

# The project's environment. It grows in stages: the default services, the extras, and the development dependencies.

$(BIN)/python:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' \
	  || { echo "make: Python 3.11 or later is needed; $(PYTHON) is $$($(PYTHON) --version). Set PYTHON=..." >&2; exit 1; }
	@echo "setup: creating $(VENV)"
	@$(PYTHON) -m venv $(VENV) \
	  || { echo "make: python's venv module is missing; on Debian: apt-get install python3-venv" >&2; rm -rf "$(VENV)"; exit 1; }

# Large directories of the dependencies that Orrery does not import. Compiling them would double the time of the setup.
NOT_COMPILED := /(hive_metastore|mypyc?|narwhals|plotly|setuptools|tests|virtualenv)/
COMPILE_PACKAGES = $(BIN)/python -m compileall -qq -j 0 -x '$(NOT_COMPILED)' $(VENV)/lib || true
# Otherwise each process of the first cluster compiles its modules, and keeps some of the compiler's memory.
COMPILE_SOURCE = $(BIN)/python -m compileall -qq -j 0 cluster net orrery plugin runtime services storage structures || true

$(STAMPS)/base: requirements/base.lock pyproject.toml | $(BIN)/python
	@echo "setup: installing the dependencies of the default services"
	@tools/install $(VENV) $<
	@$(COMPILE_PACKAGES)
	@$(BIN)/python -m pip install --quiet --disable-pip-version-check --no-deps --no-build-isolation --editable .
	@mkdir -p $(STAMPS) && touch $@

$(call extra_stamps,$(EXTRAS)): $(STAMPS)/extra-%: requirements/extras/%.lock $(STAMPS)/base
	@echo "setup: installing the dependencies of $*"
	@tools/install $(VENV) $< --no-deps
	@$(COMPILE_PACKAGES)
	@touch $@

$(STAMPS)/dependencies: requirements/dev.lock $(STAMPS)/base
	@echo "setup: installing the extras and the development tools"
	@tools/install $(VENV) $<
	@$(COMPILE_PACKAGES)
	@touch $@

$(STAMPS)/proto: $(STAMPS)/base $(PROTOS) tools/proto.py
	@echo "setup: generating gRPC stubs"
	@$(BIN)/python tools/proto.py
	@$(COMPILE_SOURCE)
	@touch $@

# Other Python environments. INSTALL_LOCKED creates one in the target's directory from the first prerequisite.

CREATE_ENVIRONMENT = $(BIN)/python -m venv --without-pip
INSTALL_LOCKED = rm -rf $(@D) && $(CREATE_ENVIRONMENT) $(@D) && tools/install $(@D) $(firstword $^)

build/clients/.stamp: requirements/clients.lock
build/dynamodb-suites/.stamp: tests/conformance/documents/suite_requirements.txt
build/langchain/.stamp: tests/conformance/search/langchain/requirements.txt
build/localstack/.stamp: tests/conformance/localstack/requirements.txt
build/localstack/.stamp: CREATE_ENVIRONMENT = python3.13 -m venv
build/ministack/.stamp: requirements/ministack.lock
build/moto/.stamp: requirements/moto.lock
build/peers/.stamp: requirements/peers.lock
build/programs/.stamp: requirements/programs.lock
build/pynamodb/.stamp: tests/conformance/documents/pynamodb_requirements.txt
build/search-suites/.stamp: tests/conformance/search/suite_requirements.txt

$(patsubst %,build/%/.stamp,clients dynamodb-suites langchain localstack ministack moto peers programs pynamodb search-suites): build/%/.stamp: | $(STAMPS)/base
	@echo "$*: installing $(firstword $^)"
	@$(INSTALL_LOCKED)
	@touch $@

# The tests of these projects are only in their source distributions.
build/bench-suites/.stamp: SOURCES = aetcd aiodynamo django-redis
build/s3-suites/.stamp: SOURCES = swift
build/bench-suites/.stamp build/s3-suites/.stamp: CREATE_ENVIRONMENT = $(BIN)/python -m venv
build/bench-suites/.stamp build/s3-suites/.stamp: build/%/.stamp: requirements/%.lock | $(STAMPS)/base
	@echo "$*: installing $<"
	@$(INSTALL_LOCKED)
	@$(foreach name,$(SOURCES),$(@D)/bin/python -m pip download --quiet --disable-pip-version-check --no-deps \
		--no-binary $(name) --dest $(@D)/sources $$(sed -n 's/^\($(name)==[^ ]*\) .*/\1/p' $<) \
		&& tar -C $(@D)/sources -xzf $(@D)/sources/$(subst -,_,$(name))-*.tar.gz &&) touch $@

build/client/.stamp: $(STAMPS)/proto tools/import_rewriting.py $(shell find clients cluster net runtime structures proto -name '*.py' -o -name '*.proto' -o -name '*.toml' 2>/dev/null | grep -v '^cluster/pb/')
	@echo "clients: building the client package"
	@rm -rf build/client && $(BIN)/python -m pip wheel --quiet --disable-pip-version-check --no-deps --no-build-isolation \
		--wheel-dir build/client ./clients/python
	@touch $@

build/clients/.own: build/clients/.stamp build/client/.stamp
	@$(BIN)/uv pip install --quiet --python build/clients/bin/python --no-deps --no-index --no-cache --reinstall build/client/*.whl
	@touch $@

# An example's environment has the client package and that example's requirements, in the versions of clients.lock.
EXAMPLE_REQUIREMENTS = $(wildcard $(PROGRAMS:%=examples/%/requirements.txt))
$(EXAMPLE)/.stamp: build/client/.stamp requirements/clients.lock $(EXAMPLE_REQUIREMENTS)
	@echo "example: installing the packages of $(NAME)"
	@rm -rf "$(EXAMPLE)" && $(PYTHON) -m venv --without-pip $(EXAMPLE)
	@sed -n 's/^\([a-z].*\) \\$$/\1/p' requirements/clients.lock >$(EXAMPLE)/constraints.txt
	@$(BIN)/python -m pip --python $(EXAMPLE)/bin/python install --quiet --disable-pip-version-check \
		--constraint $(EXAMPLE)/constraints.txt build/client/*.whl $(EXAMPLE_REQUIREMENTS:%=--requirement %)
	@touch $@
