# The image that the manifests run: zmqcluster and a program.
ARG BASE=zmqcluster
FROM ${BASE}
COPY shop.py /app/
