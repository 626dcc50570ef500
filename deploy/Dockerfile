# docker build -f deploy/Dockerfile -t tallyring .
# Runs as user 10001 and writes only to /var/lib/tallyring, so the root filesystem can be read-only.
FROM python:3.11-slim-bookworm AS build
WORKDIR /src
COPY . .
RUN python -m venv --without-pip /opt/tallyring \
 && pip --python /opt/tallyring install --no-cache-dir -c constraints.txt '.[backup,otel]'

FROM python:3.11-slim-bookworm
# The base image has no bytecode, and each backup and archive upload starts a new interpreter.
RUN python -m compileall -q -x '/(tests?|site-packages)/' /usr/local/lib/python3.11
COPY --from=build /opt/tallyring /opt/tallyring
COPY deploy/agent.toml /etc/tallyring/
RUN install -d -o 10001 -g 10001 -m 700 /var/lib/tallyring && install -d -o 10001 -g 10001 /run/tallyring
# SQLite writes a full copy of the database to SQLITE_TMPDIR after erasures.
ENV PATH=/opt/tallyring/bin:$PATH PYTHONDONTWRITEBYTECODE=1 SQLITE_TMPDIR=/var/lib/tallyring
USER 10001:10001
VOLUME /var/lib/tallyring
EXPOSE 7401
HEALTHCHECK --start-period=30s CMD ["python", "-c", "import urllib.request as r; r.urlopen('http://127.0.0.1:7401/healthz')"]
ENTRYPOINT ["tallyring"]
CMD ["agent", "--config", "/etc/tallyring/agent.toml"]
