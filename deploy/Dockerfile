# One image for every service. The command selects the service: `serve kv`. The default command runs a whole development
# cluster in one container; see docs/container.md.
#
# BASE is any image with Python 3.11 or later as `python3`. Without an image registry,
# deploy/base-image builds one. If containers cannot reach a package registry, run deploy/wheels first: it puts the
# locked packages into build/wheels, and the build downloads nothing.
#
# WITH=postgres adds Patroni, and Debian's PostgreSQL unless BASE already has a server. POSTGRES=16 requests that major version.
ARG BASE=python:3.11-slim

FROM ${BASE} AS builder
WORKDIR /src
# The bracket makes the folder optional: COPY wants at least one match, and the lock files are always there.
COPY requirements/runtime.lock requirements/proto.lock requirements/aws-cli.lock build/wheel[s] /wheels/
# Three environments: the stub generators stay out of the runtime image, and the AWS CLI needs other versions of packages.
RUN set -eu; \
    if ls /wheels/*.whl >/dev/null 2>&1; then from="--no-index --find-links /wheels"; else from=""; fi; \
    for name in proto runtime aws-cli; do \
        python3 -m venv /environments/$name; \
        /environments/$name/bin/python -m pip install --quiet --no-cache-dir --disable-pip-version-check \
            --no-compile --require-hashes --only-binary :all: $from -r /wheels/$name.lock; \
    done
RUN set -eu; \
    python3 -m venv --without-pip /opt/orrery/aws-cli; \
    packages=$(echo /opt/orrery/aws-cli/lib/python*/site-packages); \
    cp -r /environments/aws-cli/lib/python*/site-packages/. "$packages"; \
    rm -rf "$packages"/pip "$packages"/pip-* "$packages"/awscli/examples; \
    sed '1c#!/opt/orrery/aws-cli/bin/python' /environments/aws-cli/bin/aws >/opt/orrery/aws-cli/bin/aws; \
    chmod 755 /opt/orrery/aws-cli/bin/aws; \
    /opt/orrery/aws-cli/bin/python -m compileall -q "$packages"
# Two of Patroni's dependencies are published only as source. They are built with the locked setuptools of the generators.
ARG WITH=
COPY requirements/extras/postgres.lock /wheels/
RUN set -eu; \
    [ -n "$WITH" ] || exit 0; \
    if ls /wheels/*.whl >/dev/null 2>&1; then from="--no-index --find-links /wheels"; else from=""; fi; \
    /environments/proto/bin/python -m pip wheel --quiet --no-cache-dir --disable-pip-version-check --require-hashes \
        --no-deps --use-pep517 --no-build-isolation $from --wheel-dir /built -r "/wheels/$WITH.lock"; \
    /environments/runtime/bin/python -m pip install --quiet --no-cache-dir --disable-pip-version-check \
        --no-compile --no-index /built/*.whl
# The context is a checkout without the files that .dockerignore excludes, or the one that `orrery container --build`
# assembles from an installed wheel. The wheel's package `orrery` contains the layers and the stubs.
COPY . .
RUN [ ! -d proto ] || /environments/proto/bin/python tools/proto.py
# The default rules of the telemetry service are a symbolic link into deploy/, which `cp -L` follows.
# The application runs from its sources, not from a wheel: a .pth file is all that its environment needs to know.
# The last command compiles all bytecode, except in large directories of the dependencies that Orrery does not import.
RUN set -eu; \
    python3 -m venv --without-pip /opt/orrery/venv; \
    packages=$(/opt/orrery/venv/bin/python -c 'import sysconfig; print(sysconfig.get_path("purelib"))'); \
    cp -r "$(/environments/runtime/bin/python -c 'import sysconfig; print(sysconfig.get_path("purelib"))')"/. "$packages"; \
    rm -rf "$packages"/pip "$packages"/pip-* "$packages"/setuptools* "$packages"/pkg_resources "$packages"/_distutils_hack \
        "$packages"/distutils-precedence.pth; \
    mkdir /opt/orrery/app; \
    cp -rL orrery pyproject.toml LICENSE /opt/orrery/app/; \
    [ -d orrery/_layers ] || cp -rL structures runtime storage net cluster lab plugin services /opt/orrery/app/; \
    echo /opt/orrery/app >"$packages/orrery.pth"; \
    printf '%s\n' '#!/opt/orrery/venv/bin/python' 'import sys' 'from orrery.main import main' 'sys.exit(main())' \
        >/opt/orrery/venv/bin/orrery; \
    chmod 755 /opt/orrery/venv/bin/orrery; \
    ln -s /opt/orrery/aws-cli/bin/aws /opt/orrery/venv/bin/aws; \
    /opt/orrery/venv/bin/python -m compileall -q -x '/(hive_metastore|narwhals|plotly|tests)/' /opt/orrery/app "$packages"

FROM ${BASE}
# Init scripts and compose files' health checks use curl and jq. A build that cannot install them continues.
RUN command -v curl >/dev/null && command -v jq >/dev/null \
    || { apt-get update -qq && apt-get install -y -qq --no-install-recommends curl jq && rm -rf /var/lib/apt/lists/*; } \
    || echo "warning: the image lacks curl or jq"
ARG WITH=
ARG POSTGRES=
COPY deploy/install-postgres /opt/orrery/install-postgres
RUN [ "$WITH" != postgres ] || sh /opt/orrery/install-postgres $POSTGRES
COPY --from=builder /opt/orrery /opt/orrery
COPY deploy/healthy /opt/orrery/healthy
COPY deploy/awslocal /opt/orrery/venv/bin/awslocal
# A fixed user ID for the volume's owner, which is unlikely to belong to a user of the host.
RUN useradd --uid 10379 --user-group --no-create-home --home-dir /var/lib/orrery --shell /usr/sbin/nologin orrery \
    && install -d -o orrery -g orrery -m 700 /var/lib/orrery /run/orrery \
    && install -d -o orrery -g orrery -m 755 /run/orrery-prometheus
ENV PATH=/opt/orrery/venv/bin:$PATH \
    PYTHONUNBUFFERED=1 \
    ORRERY_DATA_DIR=/var/lib/orrery \
    ORRERY_ADMIN__LISTEN=0.0.0.0:2381
USER orrery
WORKDIR /var/lib/orrery
VOLUME /var/lib/orrery
HEALTHCHECK --interval=3s --timeout=40s --start-period=60s --retries=3 CMD ["/opt/orrery/healthy", "27"]
ENTRYPOINT ["orrery"]
CMD ["container", "--insecure"]
