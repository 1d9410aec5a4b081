# Runs one node, or the CLI: `docker run --network … kvstore get …`.

# By default the image has the interpreted build, and takes a minute. --build-arg KVSTORE_FORM=compiled
# gives 1.15 to 1.7 times the throughput, and adds five minutes whenever the source has changed.
FROM python:3.14 AS build
ARG KVSTORE_FORM=interpreted

# If pip needs a mirror or other certificates, pass --build-arg PIP_INDEX_URL=… and so on. Do not
# include passwords: build arguments can be read from the image's history.
ARG PIP_INDEX_URL
ARG PIP_EXTRA_INDEX_URL
ARG PIP_FIND_LINKS
ARG PIP_CERT
ARG PIP_TRUSTED_HOST

WORKDIR /src
# The dependencies come first, so that a change of the source does not install them again. The
# virtual environment has no pip, because installing it would only slow down the build.
COPY pyproject.toml ./
RUN python -c 'import tomllib; project = tomllib.load(open("pyproject.toml", "rb"))["project"]; \
extras = [project["optional-dependencies"][name] for name in ("http", "redis", "s3", "telemetry")]; \
print(*sum(extras, project["dependencies"]), sep="\n")' >/requirements.txt \
    && python -m venv --without-pip /opt/kvstore \
    && pip --python /opt/kvstore/bin/python install --no-cache-dir --requirement /requirements.txt

COPY hatch.toml README.md LICENSE ./
COPY tools/build_wheel.sh tools/patch_mypyc.py tools/
COPY cluster cluster
COPY kvstore kvstore
RUN case "$KVSTORE_FORM" in \
    interpreted) package=. ;; \
    compiled) python -m venv /opt/build && /opt/build/bin/pip install --no-cache-dir build \
        && tools/build_wheel.sh /dist /opt/build/bin/python && package=$(ls /dist/*.whl) ;; \
    *) echo "KVSTORE_FORM is $KVSTORE_FORM; it must be interpreted or compiled" >&2; exit 2 ;; \
    esac \
    && pip --python /opt/kvstore/bin/python install --no-cache-dir --no-deps "$package"

# This image includes tzdata, which TZ needs.
FROM python:3.14-slim

# The base image has no bytecode, and our user cannot write any: each start would compile it anew.
RUN python -m compileall -q -x site-packages /usr/local/lib

# A container that runs under another user id, as on OpenShift, belongs to group 0.
RUN groupadd --gid 10001 kvstore \
    && useradd --uid 10001 --gid 10001 --home-dir /var/lib/kvstore --no-create-home kvstore \
    && install -d -m 755 -o 10001 -g 10001 /var/lib/kvstore \
    && install -d -m 770 -o 10001 -g 0 /var/lib/kvstore/data
# Without a default time zone, undo refuses a clock time instead of reading it as UTC.
RUN rm -f /etc/localtime
COPY --from=build /opt/kvstore /opt/kvstore
ENV PATH=/opt/kvstore/bin:$PATH PYTHONUNBUFFERED=1

# A numeric id, so that Kubernetes can verify runAsNonRoot.
USER 10001:10001
# Mount your volume here. A node refuses to start empty if this one hides yours at /var/lib/kvstore.
VOLUME /var/lib/kvstore/data
ENV KVSTORE_DATA_DIR=/var/lib/kvstore/data KVSTORE_LISTEN=0.0.0.0:7001
EXPOSE 7001

HEALTHCHECK --interval=10s --timeout=5s --start-period=30s --retries=3 \
    CMD ["kvstore", "health", "127.0.0.1:7001"]
# On SIGTERM, a node transfers its leaderships before it exits.
STOPSIGNAL SIGTERM
ENTRYPOINT ["kvstore"]
CMD ["serve"]
