# From the root of a clone:  docker build -f docker/Dockerfile -t kbroker .
# docs/container.md describes the target `full`, the build arguments and the secret `ca`.

FROM debian:trixie-slim AS debian
RUN apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends \
    busybox ca-certificates gcc libc6-dev netcat-openbsd openssl python3-dev python3-venv tzdata >/dev/null
RUN python3 -m venv /venv
ENV PIP_CERT=/tmp/authorities.pem PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1 PIP_QUIET=1
WORKDIR /source
COPY constraints.txt .
RUN --mount=type=secret,id=ca \
    cp /etc/ssl/certs/ca-certificates.crt $PIP_CERT \
    && if [ -e /run/secrets/ca ]; then cat /run/secrets/ca >>$PIP_CERT; fi \
    && /venv/bin/pip install --constraint constraints.txt --no-compile hatchling mypy setuptools

FROM debian AS wheel
COPY pyproject.toml LICENSE NOTICE ./
COPY packaging packaging
COPY kbroker kbroker
# The package has symbolic links to the chart's alerts and dashboard.
COPY helm/kbroker/files helm/kbroker/files
ARG COMPILE=true
# README.md is only the wheel's description: a change to it must not compile everything again.
RUN touch README.md && HATCH_BUILD_HOOK_ENABLE_CUSTOM=$COMPILE /venv/bin/python -m hatchling build -t wheel -d /wheel

FROM wheel AS files
ARG EXTRAS=
RUN /venv/bin/pip install --constraint constraints.txt --no-compile --target /packages \
    "$(echo /wheel/*.whl)${EXTRAS:+[$EXTRAS]}"
COPY docker docker
# The bytecode keeps line numbers, but no columns: a traceback shows those only below a line of source.
ENV PYTHONPATH=/packages PYTHONNODEBUGRANGES=1
RUN python3 -B docker/assemble.py /packages docker/root /image

# Needs no source, so it runs beside the compiler. The protoc of grpcio-tools uses neither grpcio nor setuptools.
FROM debian AS extras
COPY pyproject.toml .
RUN python3 -c 'import sys, tomllib; extras = tomllib.load(sys.stdin.buffer)["project"]["optional-dependencies"]; \
        print(*sum(extras.values(), []), sep="\n")' <pyproject.toml >extras.txt \
    && /venv/bin/pip install --constraint constraints.txt --no-compile --target /extras --requirement extras.txt \
    && cd /extras && rm -rf grpc grpcio-*.dist-info setuptools* _distutils_hack distutils-precedence.pth

FROM files AS full-files
RUN --mount=from=extras,source=/extras,target=/extras \
    python3 -B docker/assemble.py --layer /extras /image /layer

FROM scratch AS base
LABEL org.opencontainers.image.title="kbroker" \
    org.opencontainers.image.description="A log broker that existing Kafka clients use unchanged" \
    org.opencontainers.image.licenses="Apache-2.0"
COPY --from=files /image /
# OpenSSL loads keys from temporary files. /dev/shm is memory, and writable under a read-only root.
ENV PATH=/usr/local/bin:/usr/bin TMPDIR=/dev/shm
USER 1000:1000
WORKDIR /home/appuser
VOLUME /var/lib/kafka/data
EXPOSE 9092
HEALTHCHECK --interval=5s --timeout=5s --start-period=5m CMD ["/usr/libexec/kbroker/health-check"]
CMD ["/etc/kafka/docker/run"]

# With all extras, as one more layer: for the schema registry, the backup to a bucket, and tracing.
FROM base AS full
COPY --from=full-files /layer /

# The last stage is the default target.
FROM base
