# An image with MeshFlow, for `meshflow deploy kubernetes` or by itself. docs/deploy.md shows how to add packages.
#   podman build -t meshflow .        or: docker build -t meshflow -f Containerfile .

# Any image with sh, libstdc++, and a python3 of 3.11 or later that has venv.
ARG BASE=docker.io/library/python:3.15-slim

FROM $BASE AS build
ARG EXTRAS=numpy,volumes,web
COPY . /src
RUN python3 -m venv /opt/meshflow && /opt/meshflow/bin/pip install --no-cache-dir "/src[$EXTRAS]" \
    && /opt/meshflow/bin/python -c "import zmq"

FROM $BASE
COPY --from=build /opt/meshflow /opt/meshflow
RUN echo 'meshflow:x:10001:10001::/home/meshflow:/bin/sh' >>/etc/passwd \
    && echo 'meshflow:x:10001:' >>/etc/group \
    && install -d -o 10001 -g 10001 -m 700 /home/meshflow /var/lib/meshflow
ENV PATH=/opt/meshflow/bin:$PATH MESHFLOW_STATE_DIR=/var/lib/meshflow/state
USER 10001:10001
WORKDIR /home/meshflow
ENTRYPOINT ["meshflow"]
CMD ["node"]
