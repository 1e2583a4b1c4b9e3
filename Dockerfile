# An image with zmqcluster, for programs of your own:
#
#     FROM zmqcluster
#     COPY shop /app/shop
#     CMD ["node", "--app", "shop:Finance"]
#
# It runs as a user without rights, and its file system may be read-only. Settings come from ZMQCLUSTER_… variables.

ARG BASE=python:3.15-slim

FROM ${BASE} AS build
RUN command -v gcc >/dev/null || (apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev)
RUN python -m venv /opt/zmqcluster
WORKDIR /source
COPY pyproject.toml setup.py README.md LICENSE* CHANGELOG.md ./
COPY zmqcluster zmqcluster
RUN /opt/zmqcluster/bin/python -m pip install --no-cache-dir ".[uvloop,dns,kubernetes,postgres,prometheus]"

FROM ${BASE}
COPY --from=build /opt/zmqcluster /opt/zmqcluster
ENV PATH=/opt/zmqcluster/bin:$PATH PYTHONPATH=/app PYTHONDONTWRITEBYTECODE=1 PYTHONUNBUFFERED=1
WORKDIR /app
USER 10001:10001
ENTRYPOINT ["zmqcluster"]
CMD ["--help"]
